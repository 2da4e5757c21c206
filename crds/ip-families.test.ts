import assert from 'node:assert/strict';
import { loopbackAddress, wildcardAddress } from './ip-families.ts';

describe('listen addresses', () => {
  it('suit IPv4-only, dual-stack and IPv6-only pods', () => {
    const pods = [
      ['127.0.0.1', '10.0.0.2'],
      ['127.0.0.1', '::1', 'fd00::2'],
      ['::1', 'fd00::2'],
    ];
    assert.deepEqual(
      pods.map((addresses) => wildcardAddress(addresses)),
      ['0.0.0.0', '::', '::'],
    );
    assert.deepEqual(
      pods.map((addresses) => loopbackAddress(addresses)),
      ['127.0.0.1', '127.0.0.1', '::1'],
    );
  });
});
