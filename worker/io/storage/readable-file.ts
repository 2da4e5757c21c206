/** A file of a known size that is read in ranges, whether it is on a volume, in S3, on a web server or in memory. */
export interface ReadableFile {
  bytes: number;
  /** Reads from `offset` into `target`. Returns the byte count, which is short only at EOF. Throws StorageError. */
  read: (offset: number, target: Uint8Array) => Promise<number>;
}

/** Reads ranges of a file that is streamed, with one stream for each read. */
export function rangesOf(
  file: { stream: (start: number, end: number) => AsyncIterable<Uint8Array> },
  bytes: number,
): ReadableFile {
  const read = async (offset: number, target: Uint8Array) => {
    let filled = 0;
    for await (const chunk of file.stream(offset, Math.min(bytes, offset + target.length))) {
      target.set(chunk, filled);
      filled += chunk.length;
    }
    return filled;
  };
  return { bytes, read };
}

export function memoryFile(content: Uint8Array): ReadableFile {
  const read = async (offset: number, target: Uint8Array) => {
    const part = content.subarray(offset, offset + target.length);
    target.set(part);
    return part.length;
  };
  return { bytes: content.length, read };
}

export function concatenate(files: readonly ReadableFile[]): ReadableFile {
  const read = async (offset: number, target: Uint8Array) => {
    let start = 0;
    let done = 0;
    for (const file of files) {
      const at = offset + done - start;
      if (done < target.length && at >= 0 && at < file.bytes) done += await file.read(at, target.subarray(done));
      start += file.bytes;
    }
    return done;
  };
  return { bytes: files.reduce((sum, { bytes }) => sum + bytes, 0), read };
}

/** Reads up to `length` bytes at `offset`. Returns fewer only at end of file. */
export async function readBytes(file: ReadableFile, offset = 0, length = file.bytes): Promise<Buffer> {
  const bytes = Buffer.alloc(length);
  return bytes.subarray(0, await file.read(offset, bytes));
}
