// Reads a statement's ZIP archive and its tables. Refuses an archive in which another program could find other files.

import { ProofError } from "../protocol/wire.js";

const BYTES_MAX = 400 * 2 ** 20;
const END = { signature: 0x06054b50, size: 22 };
const CENTRAL = { signature: 0x02014b50, size: 46 };
const LOCAL = { signature: 0x04034b50, size: 30 };
const DESCRIPTOR_BYTES_MAX = 24;
const UNICODE_PATH = 0x7075;
const STORED = 0;

/** The file cannot be checked here, so it is neither valid nor invalid. */
export class Unreadable extends Error {}

export const textOf = (bytes) => new TextDecoder("utf-8", { fatal: true }).decode(bytes);

/** Return the contents of a ZIP file by name. */
export async function readArchive(file) {
  checkSize(file.size);
  const view = new DataView(await file.arrayBuffer());
  let end = view.byteLength - END.size;
  while (end >= 0 && view.getUint32(end, true) !== END.signature) end--;
  if (end < 0) throw new Unreadable("this is not a ZIP file, or it is incomplete");
  const directory = view.getUint32(end + 16, true);
  const members = [...readDirectory(view, directory, end)].sort((a, b) => a.offset - b.offset);
  checkSize(members.reduce((sum, { size }) => sum + size, 0));
  const contents = new Map();
  let position = 0;
  for (const member of members) {
    if (contents.has(member.name)) throw new ProofError("the archive contains a file twice", { actual: member.name });
    checkAdjacent(position, member.offset);
    const local = readName(view, member.offset, LOCAL, 26);
    if (local.name !== member.name)
      throw new ProofError("a file in the archive has two names", { actual: member.name });
    position = local.end + member.packedSize;
    contents.set(member.name, await unpack(new Uint8Array(view.buffer, local.end, member.packedSize), member));
  }
  checkAdjacent(position, directory);
  return contents;
}

function checkSize(bytes) {
  if (bytes > BYTES_MAX)
    throw new Unreadable("the statement is larger than 400 MiB when unpacked. Install ledgerd to verify it");
}

function checkAdjacent(end, start) {
  if (start < end || start > end + DESCRIPTOR_BYTES_MAX)
    throw new ProofError("the archive contains data outside its files");
}

function* readDirectory(view, start, end) {
  for (let at = start; at < end;) {
    const header = readName(view, at, CENTRAL, 28);
    const [packedSize, size, offset] = [20, 24, 42].map((field) => view.getUint32(at + field, true));
    yield { name: header.name, method: view.getUint16(at + 10, true), packedSize, size, offset };
    at = header.end + view.getUint16(at + 32, true);
  }
}

/** Return the name in a header, and where its extra fields end. `lengthsAt`: the offset of the lengths of both. */
function readName(view, at, kind, lengthsAt) {
  if (view.getUint32(at, true) !== kind.signature) throw new ProofError("the archive contains data outside its files");
  const extra = at + kind.size + view.getUint16(at + lengthsAt, true);
  const end = extra + view.getUint16(at + lengthsAt + 2, true);
  const name = textOf(view.buffer.slice(at + kind.size, extra));
  for (let field = extra; field + 4 <= end; field += 4 + view.getUint16(field + 2, true)) {
    if (view.getUint16(field, true) === UNICODE_PATH)
      throw new ProofError("a file in the archive has two names", { actual: name });
  }
  return { name, end };
}

async function unpack(packed, { method, size }) {
  if (method === STORED) return packed;
  const reader = new Blob([packed]).stream().pipeThrough(new DecompressionStream("deflate-raw")).getReader();
  const bytes = new Uint8Array(size);
  let length = 0;
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    // This throws if the file is larger than its header says.
    bytes.set(part.value, length);
    length += part.value.length;
  }
  return bytes.subarray(0, length);
}

/** Return the contents of a file that the archive must have. */
export function requireFile(archive, name) {
  if (!archive.has(name)) throw new ProofError("the file is missing", { where: name });
  return archive.get(name);
}

/** Yield the rows of a CSV file, as objects. */
export function* readTable(archive, name) {
  const text = textOf(requireFile(archive, name));
  const cellPattern = /(?:"((?:[^"]|"")*)"|([^",\r\n]*))(,|\r?\n|$)/y;
  const readCells = () => {
    const cells = [];
    for (;;) {
      const match = cellPattern.exec(text);
      if (!match) throw new ProofError("invalid CSV", { where: name });
      cells.push(match[2] ?? match[1].replaceAll('""', '"'));
      if (match[3] !== ",") return cells;
    }
  };
  const columns = readCells();
  while (cellPattern.lastIndex < text.length) {
    const cells = readCells();
    yield Object.fromEntries(columns.map((column, index) => [column, cells[index] ?? ""]));
  }
}
