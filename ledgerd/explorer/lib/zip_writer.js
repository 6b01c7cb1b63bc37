// Writes a ZIP archive without compression, for files that are compressed already.

const SIZE_MAX = 2 ** 32 - 1;
const UTF8_NAMES = 0x800;
/** 1 January 1980, the first day that the format has. */
const FIRST_DAY = 0x21;
const CRC_TABLE = Uint32Array.from({ length: 256 }, (_, byte) => {
  let value = byte;
  for (let bit = 0; bit < 8; bit++) value = value & 1 ? 0xedb88320 ^ (value >>> 1) : value >>> 1;
  return value;
});

/** @param {Uint8Array} bytes */
function crc32(bytes) {
  let value = ~0;
  for (const byte of bytes) value = CRC_TABLE[(value ^ byte) & 0xff] ^ (value >>> 8);
  return ~value >>> 0;
}

/** Return little-endian integers. @param {number[][]} fields Each has its number of bytes, and its value. */
const pack = (...fields) =>
  Uint8Array.from(
    fields.flatMap(([size, value]) => Array.from({ length: size }, (_, place) => (value >>> (8 * place)) & 0xff)),
  );

/**
 * Return an archive of some files. Throws Error if it would exceed 4 GiB.
 * @param {Map<string, Blob>} files By name.
 */
export async function writeZip(files) {
  const parts = [];
  const directory = [];
  let offset = 0;
  for (const [name, blob] of files) {
    const [encodedName, checksum] = [new TextEncoder().encode(name), crc32(new Uint8Array(await blob.arrayBuffer()))];
    const shared = pack(
      [2, 20],
      [2, UTF8_NAMES],
      [2, 0],
      [2, 0],
      [2, FIRST_DAY],
      [4, checksum],
      [4, blob.size],
      [4, blob.size],
      [2, encodedName.length],
      [2, 0],
    );
    const entry = new Blob([pack([4, 0x04034b50]), shared, encodedName, blob]);
    parts.push(entry);
    directory.push(
      pack([4, 0x02014b50], [2, 20]),
      shared,
      pack([2, 0], [2, 0], [2, 0], [4, 0], [4, offset]),
      encodedName,
    );
    offset += entry.size;
    if (offset > SIZE_MAX) throw new Error("The files exceed 4 GiB. Choose fewer days.");
  }
  const listing = new Blob(directory);
  const end = pack(
    [4, 0x06054b50],
    [2, 0],
    [2, 0],
    [2, files.size],
    [2, files.size],
    [4, listing.size],
    [4, offset],
    [2, 0],
  );
  return new Blob([...parts, listing, end], { type: "application/zip" });
}
