//! Encodes the fields from which a digest is computed. Agents of different versions compare their digests, so the encoding
//! must never change.

use uuid::Uuid;

use crate::Text;

/// The encoded fields of one node or record.
#[derive(Default)]
pub struct Fields(Vec<u8>);

impl Fields {
    pub(crate) fn id(&mut self, id: Uuid) {
        self.0.extend_from_slice(id.as_bytes());
    }

    pub(crate) fn texts<'a>(&mut self, texts: impl IntoIterator<Item = &'a Text>) {
        texts.into_iter().for_each(|text| self.text(text));
        self.0.push(LIST_END);
    }

    pub(crate) fn text(&mut self, text: &str) {
        self.0.extend_from_slice(text.as_bytes());
        self.0.push(TEXT_END);
    }

    pub(crate) fn number(&mut self, number: u64) {
        self.0.extend_from_slice(&number.to_le_bytes());
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    pub(crate) fn end_list(&mut self) {
        self.0.push(LIST_END);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the digest of the fields, and removes them.
    pub(crate) fn finish(&mut self) -> u64 {
        let digest = ring::digest::digest(&ring::digest::SHA256, &self.0);
        self.0.clear();
        u64::from_le_bytes(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }
}

/// Bytes that do not occur in UTF-8.
const TEXT_END: u8 = 0xff;
const LIST_END: u8 = 0xfe;
