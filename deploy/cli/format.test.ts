import assert from 'node:assert/strict';
import { formatBytes, formatSeconds } from '@hayate/worker/format.ts';
import { displayPath, memoryRequest } from './format.ts';

describe('human-readable numbers', () => {
  it('are rounded up in a resource request, to whole GiB if it is large', () => {
    const requests = [1, 1024, 1025, 8192, 8193, 148_992].map((mebibytes) => memoryRequest(mebibytes * 2 ** 20));
    assert.deepEqual(requests, ['256Mi', '1Gi', '1280Mi', '8Gi', '9Gi', '146Gi']);
  });

  it('have about three digits and a unit', () => {
    assert.deepEqual([0, 999, 1024, 1_048_575, 5e9].map(formatBytes), [
      '0 B',
      '999 B',
      '1.00 KiB',
      '1.00 MiB',
      '4.66 GiB',
    ]);
    assert.deepEqual([0, 0.00034, 0.0031, 12.4, 200, 7500].map(formatSeconds), [
      '0 s',
      '340 µs',
      '3.10 ms',
      '12.4 s',
      '3 min 20 s',
      '2 h 5 min',
    ]);
  });

  it('paths are relative below the current directory and absolute elsewhere', () => {
    assert.deepEqual(
      ['/a/b/c', '/a', '/a/b'].map((path) => displayPath(path, '/a/b')),
      ['c', '/a', '.'],
    );
  });
});
