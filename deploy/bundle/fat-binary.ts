import { closeSync, fstatSync, openSync, readSync, writeSync } from 'node:fs';

/** One entry of a CUDA fat binary: a cubin for one GPU architecture, or PTX for the driver to compile. */
export interface FatEntry {
  kind: 'ptx' | 'machineCode' | 'other';
  /** 90 for sm_90 or compute_90. */
  architecture: number;
  /** Byte offset of the entry's code in the file. */
  offset: number;
  bytes: number;
}

export interface Thinned {
  fatBinaries: number;
  blankedBytes: number;
  keptBytes: number;
}

/** Fat binary header: magic number 0xBA55ED50, version 1, header size 16. The payload size follows. */
const magic = Buffer.from([0x50, 0xed, 0x55, 0xba, 1, 0, 16, 0]);
const headerBytes = 16;
/** The first bytes of an entry hold its kind, header size, code size and architecture. */
const entryFieldBytes = 32;
/** A fat binary's size excludes the padding of its last entry. */
const paddingBytes = 64;
const windowBytes = 16 << 20;
const zeros = Buffer.alloc(1 << 20);

/**
 * Zeroes, in place, the device code that the target architectures do not need. Offsets do not change, so the library
 * needs no relinking.
 */
export function thinFile(file: string, wanted: readonly number[]): Thinned {
  const descriptor = openSync(file, 'r+');
  try {
    return thin(new Window(descriptor), wanted);
  } finally {
    closeSync(descriptor);
  }
}

function thin(window: Window, wanted: readonly number[]): Thinned {
  const thinned: Thinned = { fatBinaries: 0, blankedBytes: 0, keptBytes: 0 };
  for (let at = window.find(0); at !== undefined; ) {
    const found = entriesAt(window, at);
    if (found !== undefined) {
      const blank = unneeded(found.entries, wanted);
      for (const { offset, bytes } of blank) window.blank(offset, bytes);
      const sum = (entries: readonly FatEntry[]) => entries.reduce((total, { bytes }) => total + bytes, 0);
      thinned.fatBinaries += 1;
      thinned.blankedBytes += sum(blank);
      thinned.keptBytes += sum(found.entries) - sum(blank);
    }
    at = window.find(found?.end ?? at + headerBytes);
  }
  return thinned;
}

/**
 * Returns the entries that no target architecture uses. A GPU runs the newest compatible cubin of its major version,
 * and falls back to the newest compatible PTX.
 */
export function unneeded(entries: readonly FatEntry[], wanted: readonly number[]): FatEntry[] {
  const kept = new Set<FatEntry>(entries.filter(({ kind }) => kind === 'other'));
  for (const architecture of wanted) {
    for (const entry of neededBy(architecture, entries)) kept.add(entry);
  }
  return entries.filter((entry) => !kept.has(entry));
}

function neededBy(wanted: number, entries: readonly FatEntry[]): FatEntry[] {
  const major = (architecture: number) => Math.floor(architecture / 10);
  const runs = entries.filter(({ kind, architecture }) =>
    kind === 'machineCode' ? major(architecture) === major(wanted) && architecture <= wanted : false,
  );
  const compiles = entries.filter(({ kind, architecture }) => kind === 'ptx' && architecture <= wanted);
  const chosen = runs.length > 0 ? runs : compiles;
  const newest = Math.max(...chosen.map(({ architecture }) => architecture));
  return chosen.filter(({ architecture }) => architecture === newest);
}

/** Parses the fat binary at offset `at`. Returns undefined if the magic number was a false match. */
function entriesAt(window: Window, at: number): { entries: FatEntry[]; end: number } | undefined {
  const header = window.read(at, headerBytes);
  if (header === undefined) return undefined;
  const end = at + headerBytes + Number(header.readBigUInt64LE(8));
  if (end > window.size) return undefined;
  const entries: FatEntry[] = [];
  for (let entryAt = at + headerBytes; entryAt < end; ) {
    const fields = window.read(entryAt, entryFieldBytes);
    if (fields === undefined) return undefined;
    const kind = fields.readUInt16LE(0);
    const ownHeaderBytes = fields.readUInt32LE(4);
    const bytes = Number(fields.readBigUInt64LE(8));
    const offset = entryAt + ownHeaderBytes;
    if (ownHeaderBytes < 48 || ownHeaderBytes > 256 || offset + bytes > end + paddingBytes) return undefined;
    entries.push({
      kind: kind === 1 ? 'ptx' : kind === 2 ? 'machineCode' : 'other',
      architecture: fields.readUInt32LE(28),
      offset,
      bytes,
    });
    entryAt = offset + bytes;
  }
  return { entries, end };
}

/** A sliding in-memory window over a file. */
class Window {
  readonly size: number;
  readonly #descriptor: number;
  readonly #bytes: Buffer;
  #start = 0;
  #length = 0;

  constructor(descriptor: number) {
    this.#descriptor = descriptor;
    this.size = fstatSync(descriptor).size;
    this.#bytes = Buffer.alloc(Math.min(windowBytes, this.size));
  }

  /** Returns the offset of the first magic number at or after `from`. */
  find(from: number): number | undefined {
    for (let at = from; at + magic.length <= this.size; at = this.#end - magic.length + 1) {
      if (at < this.#start || at + magic.length > this.#end) this.#load(at);
      const found = this.#bytes.subarray(0, this.#length).indexOf(magic, at - this.#start);
      if (found >= 0) return this.#start + found;
      if (this.#end === this.size) return undefined;
    }
    return undefined;
  }

  /** Returns a copy of `length` bytes, or undefined past the end of the file. */
  read(at: number, length: number): Buffer | undefined {
    if (at + length > this.size) return undefined;
    const bytes = Buffer.alloc(length);
    readSync(this.#descriptor, bytes, 0, length, at);
    return bytes;
  }

  /** Zeroes a range in both the file and the window. */
  blank(offset: number, bytes: number): void {
    const end = Math.min(offset + bytes, this.size);
    for (let at = offset; at < end; at += zeros.length) {
      writeSync(this.#descriptor, zeros, 0, Math.min(zeros.length, end - at), at);
    }
    const [from, to] = [offset, end].map((at) => Math.min(Math.max(at - this.#start, 0), this.#length)) as [
      number,
      number,
    ];
    this.#bytes.fill(0, from, to);
  }

  get #end(): number {
    return this.#start + this.#length;
  }

  #load(at: number): void {
    this.#start = at;
    this.#length = 0;
    while (this.#length < this.#bytes.length && this.#end < this.size) {
      const read = readSync(this.#descriptor, this.#bytes, this.#length, this.#bytes.length - this.#length, this.#end);
      if (read === 0) break;
      this.#length += read;
    }
  }
}
