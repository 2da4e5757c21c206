import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import type { BenchDocument } from '../document.ts';
import type { Result } from './main.ts';

const main = fileURLToPath(new URL('../main.ts', import.meta.url));
const tiny = '--device cpu --tokens 9 --experts 3 --top-k 2 --features 24 --units 8 --rank 2 --choices 2 --rounds 1';

describe('bench expert-kernels @native @slow', () => {
  it("compares each of a layer's kernels with a plain loop", async function () {
    this.timeout(300_000);
    const args = [main, 'expert-kernels', ...tiny.split(' '), '--json'];
    const { stdout } = await promisify(execFile)(process.execPath, args);
    const { results } = JSON.parse(stdout.trim().split('\n').at(-1)!) as BenchDocument<Result>;
    assert.equal(results.filter(({ isInLoraStep }) => isInLoraStep).length, 12);
    for (const { name, timings } of results) {
      assert.equal(timings.length, 2);
      for (const { error } of timings) assert.ok(error > 0 && error <= 1 / 256, `${name} has an error of ${error}`);
    }
  });
});
