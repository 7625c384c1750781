//! The form of archives that Consul's commands expect: a tar file with `meta.json`, the snapshot as `state.bin`, and
//! `SHA256SUMS` of both. These functions read and write it without its compression.

use std::io::{self, Chain, Cursor, Read, Write};

use data_encoding::HEXLOWER;
use ring::digest::{Context, Digest, SHA256, digest};
use tar::{EntryType, Header};

use super::snapshot::{Fault, MAGIC};

const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";
/// The first bytes of `state.bin` in a snapshot of Consul: a map whose only key is `LastIndex`.
const CONSUL_START: &[u8; MAGIC.len()] = b"\x81\xa9LastIn";
const BLOCK_BYTES: usize = 512;
/// Maximum size of the other files than the snapshot. An archive with a larger one is rejected.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads the snapshot in an archive, whether that is a tar file or the snapshot itself.
pub struct SnapshotReader<R> {
    /// The bytes that were read to detect the form, and the rest.
    from: Chain<Cursor<[u8; MAGIC.len()]>, R>,
    /// `None` if the archive is not a tar file.
    tar: Option<OpenTar>,
    pub bytes_read: u64,
}

/// A tar file whose snapshot is being read.
struct OpenTar {
    meta: Vec<u8>,
    state_sum: Context,
    state_bytes: u64,
}

/// Writer that counts its bytes and computes their checksum.
struct SummingWriter<'a> {
    out: &'a mut dyn Write,
    sum: Option<Context>,
    bytes: u64,
}

/// Writes a tar file. `write_state` is called twice, because the size of the snapshot comes before its bytes.
pub fn write_tar(
    out: &mut dyn Write,
    mut meta: serde_json::Value,
    write_state: &dyn Fn(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut counted = SummingWriter { out: &mut io::sink(), sum: None, bytes: 0 };
    write_state(&mut counted)?;
    let state_bytes = counted.bytes;
    meta["Size"] = state_bytes.into();
    let meta = format!("{meta}\n");
    write_file(out, META, meta.as_bytes())?;
    write_header(out, STATE, state_bytes)?;
    let mut state = SummingWriter { out, sum: Some(Context::new(&SHA256)), bytes: 0 };
    write_state(&mut state)?;
    let Some(state_sum) = state.sum.filter(|_| state.bytes == state_bytes) else {
        return Err(io::Error::other("the size of the snapshot has changed while it was written"));
    };
    out.write_all(padding(state_bytes))?;
    let sums = sum_lines(&digest(&SHA256, meta.as_bytes()), &state_sum.finish());
    write_file(out, SUMS, format!("{}\n", sums.join("\n")).as_bytes())?;
    out.write_all(&[0; 2 * BLOCK_BYTES])
}

impl<R: Read> SnapshotReader<R> {
    /// Reads up to the start of a snapshot of lictor.
    pub fn open(from: R) -> Result<SnapshotReader<R>, Fault> {
        let reader = SnapshotReader::open_any(from)?;
        if reader.consul_meta().is_some() {
            let text = "it is a snapshot of Consul; start the servers without it, and then run `lictor snapshot restore`";
            return Err(Fault::Damaged(text.into()));
        }
        Ok(reader)
    }

    /// Reads up to the start of a snapshot of lictor or of Consul.
    pub fn open_any(mut from: R) -> Result<SnapshotReader<R>, Fault> {
        let mut start = [0; MAGIC.len()];
        from.read_exact(&mut start)?;
        let mut tar = None;
        if META.as_bytes().starts_with(&start) {
            let meta = read_file(&mut Read::chain(&start[..], &mut from), META)?;
            let state_bytes = read_header(&mut from, STATE)?;
            from.read_exact(&mut start)?;
            tar = Some(OpenTar { meta, state_sum: Context::new(&SHA256), state_bytes });
        }
        Ok(SnapshotReader { from: Cursor::new(start).chain(from), tar, bytes_read: 0 })
    }

    /// Returns the content of `meta.json` if this is a snapshot of Consul.
    pub fn consul_meta(&self) -> Option<&[u8]> {
        let start = self.from.get_ref().0.get_ref();
        self.tar.as_ref().filter(|_| start == CONSUL_START).map(|tar| &*tar.meta)
    }

    /// Checks what follows the snapshot in a tar file. Call it after reading the whole snapshot.
    pub fn end(mut self) -> Result<(), Fault> {
        let Some(tar) = self.tar else { return Ok(()) };
        skip_padding(&mut self.from, tar.state_bytes)?;
        let sums = read_file(&mut self.from, SUMS)?;
        let sums = String::from_utf8_lossy(&sums);
        let expected = sum_lines(&digest(&SHA256, &tar.meta), &tar.state_sum.finish());
        for (name, line) in [META, STATE].into_iter().zip(expected) {
            if !sums.lines().any(|found| found == line) {
                return Err(Fault::Damaged(format!("the checksum of {name} does not match")));
            }
        }
        // A tar file ends with any number of empty blocks.
        let mut rest = Vec::new();
        self.from.take(FILE_BYTES_MAX).read_to_end(&mut rest)?;
        if rest.len() as u64 == FILE_BYTES_MAX || rest.iter().any(|byte| *byte != 0) {
            return Err(Fault::Damaged("it has extra data at the end".into()));
        }
        Ok(())
    }
}

impl<R: Read> Read for SnapshotReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.tar.as_ref().map_or(u64::MAX, |tar| tar.state_bytes - self.bytes_read);
        let read = (&mut self.from).take(left).read(buffer)?;
        self.bytes_read += read as u64;
        self.tar.iter_mut().for_each(|tar| tar.state_sum.update(&buffer[..read]));
        Ok(read)
    }
}

impl Write for SummingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write_all(bytes)?;
        self.sum.iter_mut().for_each(|sum| sum.update(bytes));
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn write_file(out: &mut dyn Write, name: &str, content: &[u8]) -> io::Result<()> {
    write_header(out, name, content.len() as u64)?;
    out.write_all(content)?;
    out.write_all(padding(content.len() as u64))
}

fn write_header(out: &mut dyn Write, name: &str, bytes: u64) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_path(name)?;
    header.set_entry_type(EntryType::Regular);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(bytes);
    header.set_cksum();
    out.write_all(header.as_bytes())
}

/// Reads the next file, which must have this name.
fn read_file(from: &mut dyn Read, name: &str) -> Result<Vec<u8>, Fault> {
    let bytes = read_header(from, name)?;
    if bytes > FILE_BYTES_MAX {
        let text = format!("its file {name} has {bytes} bytes, but at most {FILE_BYTES_MAX} are allowed");
        return Err(Fault::Damaged(text));
    }
    let mut content = vec![0; bytes as usize];
    from.read_exact(&mut content)?;
    skip_padding(from, bytes)?;
    Ok(content)
}

/// Reads the header of the next file, which must have this name. Returns the size of the file.
fn read_header(from: &mut dyn Read, name: &str) -> Result<u64, Fault> {
    let mut header = Header::new_old();
    from.read_exact(header.as_mut_bytes())?;
    let path = header.path_bytes();
    if *path != *name.as_bytes() {
        let found = String::from_utf8_lossy(&path);
        return Err(Fault::Damaged(format!("it has the file {found:?} where {name} is expected")));
    }
    header.entry_size().map_err(|_| Fault::Damaged(format!("the size of its file {name} is invalid")))
}

fn skip_padding(from: &mut dyn Read, file_bytes: u64) -> io::Result<()> {
    from.read_exact(&mut [0; BLOCK_BYTES][..padding(file_bytes).len()])
}

/// Returns the zeros that fill the last block of a file.
fn padding(file_bytes: u64) -> &'static [u8] {
    let used = (file_bytes % BLOCK_BYTES as u64) as usize;
    &[0; BLOCK_BYTES][..(BLOCK_BYTES - used) % BLOCK_BYTES]
}

/// Returns the lines of `SHA256SUMS`.
fn sum_lines(meta: &Digest, state: &Digest) -> [String; 2] {
    [(meta, META), (state, STATE)].map(|(sum, name)| format!("{}  {name}", HEXLOWER.encode(sum.as_ref())))
}
