import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { crc32c, encodeRecord } from './record.ts';

describe('a TFRecord', () => {
  it('matches the CRC-32C test vectors of RFC 3720', () => {
    const ascending = Uint8Array.from({ length: 32 }, (_, at) => at);
    assert.equal(crc32c(new Uint8Array(32)), 0x8a9136aa);
    assert.equal(crc32c(new Uint8Array(32).fill(0xff)), 0x62a8ab43);
    assert.equal(crc32c(ascending), 0x46dd794e);
    assert.equal(crc32c(ascending.toReversed()), 0x113fdb5c);
  });

  it('frames its data with a length and valid checksums', () => {
    const unmask = (stored: number) => {
      const rotated = (stored - 0xa282ead8) >>> 0;
      return ((rotated << 15) | (rotated >>> 17)) >>> 0;
    };
    fc.assert(
      fc.property(fc.uint8Array({ maxLength: 300 }), (data) => {
        const record = encodeRecord(data);
        assert.equal(record.length, data.length + 16);
        assert.equal(record.readBigUInt64LE(0), BigInt(data.length));
        assert.equal(unmask(record.readUInt32LE(8)), crc32c(record.subarray(0, 8)));
        assert.deepEqual(new Uint8Array(record.subarray(12, -4)), data);
        assert.equal(unmask(record.readUInt32LE(12 + data.length)), crc32c(data));
      }),
    );
  });
});
