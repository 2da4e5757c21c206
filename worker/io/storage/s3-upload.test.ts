import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { crc32 } from 'node:zlib';
import * as fc from 'fast-check';
import { R2Server } from './testing/r2-server.ts';

const file = 's3://bucket/file';

describe('an upload to S3 @integration', () => {
  it('has one part size for any size of file, of chunks and of the upper bound', async () => {
    using server = await R2Server.start();
    const limits = { minPartBytes: 8, maxParts: 10 };
    const storage = server.storage(limits);
    const chunkSizes = fc.array(fc.nat(40), { maxLength: 12 });
    // Without spare bytes, the content is a list of chunks. Otherwise it is streamed.
    const spare = fc.option(fc.nat(100), { freq: 2 });
    const property = fc.asyncProperty(chunkSizes, spare, async (sizes, spareBytes) => {
      const chunks = sizes.map((bytes) => randomBytes(bytes));
      const whole = Buffer.concat(chunks);
      const maxBytes = whole.length + (spareBytes ?? 0);
      await storage.write(file, spareBytes === null ? chunks : { maxBytes, chunks: () => chunks });
      let partBytes = limits.minPartBytes;
      while (partBytes * limits.maxParts < maxBytes) partBytes++;
      const expected = Array.from({ length: Math.ceil(whole.length / partBytes) || 1 }, (_, at) => {
        const part = whole.subarray(at * partBytes, (at + 1) * partBytes);
        return { bytes: part.length, crc32: crc32(part) };
      });
      assert.deepEqual(server.objects.get(file), expected);
    });
    const boundaries = [0, 7, 8, 9, 80, 81].map((bytes): [number[], number] => [[bytes], 0]);
    await fc.assert(property, { examples: boundaries });
  });

  it('has parts of 8 MiB for a stream of 8,100 MiB @slow', async () => {
    using server = await R2Server.start();
    const chunk = Buffer.alloc(3 << 20);
    await server.storage().write(file, { maxBytes: 8100 * 2 ** 20, chunks: () => Array<Buffer>(2700).fill(chunk) });
    assert.deepEqual(
      server.objects.get(file)!.map(({ bytes }) => bytes / 2 ** 20),
      [...Array<number>(1012).fill(8), 4],
    );
  });
});
