// Converts between the bytes of a value and the text in its editor, so that saving changes no other byte.

/**
 * A text field turns each line end into LF, so `crlf` says that all of them are CR LF in the value.
 * @typedef {{ text: string, encoding: "utf-8" | "crlf" | "base64" }} Value
 */

/** @param {string} text @throws if the text is not base64 */
export const fromBase64 = (text) => Uint8Array.from(atob(text), (character) => character.charCodeAt(0));

/** Returns bytes as text if a text field keeps all of them, and otherwise in base64. @param {Uint8Array} bytes @returns {Value} */
export function valueOf(bytes) {
  const decoded = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
  /** @type {Value} */
  const value = { text: decoded.replaceAll("\r\n", "\n"), encoding: decoded.includes("\r\n") ? "crlf" : "utf-8" };
  const encoded = bytesOf(value);
  const isExact = encoded.length === bytes.length && encoded.every((byte, at) => byte === bytes[at]);
  if (isExact && !/(?![\t\n])\p{Cc}/u.test(value.text)) return value;
  return { text: btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join("")), encoding: "base64" };
}

/** @param {Value} value @throws if the text should be base64, but is not */
export function bytesOf({ text, encoding }) {
  if (encoding !== "base64")
    return new TextEncoder().encode(encoding === "crlf" ? text.replaceAll("\n", "\r\n") : text);
  // Line breaks are allowed, because the command `base64` prints them. `atob` also ignores spaces, so it would accept prose.
  const joined = text.replaceAll("\n", "");
  if (joined.length % 4 !== 0 || !/^[A-Za-z\d+/]*={0,2}$/.test(joined))
    throw new Error('The value is not valid base64. To save it as you have typed it, choose the format "text".');
  return fromBase64(joined);
}
