import assert from 'node:assert/strict';
import { parseRequest } from './arguments.ts';

describe('parseRequest', () => {
  const parse = (line: string) => parseRequest(line.split(' '), '/here');

  it('parses all options', () => {
    assert.deepEqual(parse('gpu --arch sm_90,sm_80 --cuda host --chunks 57MiB --out there'), {
      device: 'gpu',
      architectures: [90, 80],
      cuda: 'host',
      chunkBytes: 57 * 2 ** 20,
      out: '/here/there',
    });
  });

  it('defaults to a single archive with everything', () => {
    const { architectures, cuda, chunkBytes, out } = parse('gpu');
    assert.deepEqual([architectures, cuda, chunkBytes, out], [[], 'include', undefined, '/here/.hayate/bundle-gpu']);
  });

  it('rejects invalid arguments', () => {
    const wrong = [
      'tpu',
      'cpu gpu',
      'cpu --arch sm_90',
      'gpu --arch 90',
      'gpu --arch sm_90,',
      'gpu --cuda maybe',
      'gpu --chunks 57MB',
      'gpu --chunks 1KiB',
    ];
    for (const line of wrong) assert.throws(() => parse(line), RangeError, line);
  });
});
