import assert from 'node:assert/strict';
import { prepareEngine } from './prepare.ts';

describe('prepareEngine', () => {
  it('fails on macOS with one error and no other output', async () => {
    for (const what of ['cpu', 'gpu', 'doctor'] as const) {
      const lines: string[] = [];
      const print = (line: string) => void lines.push(line);
      assert.equal(await prepareEngine(what, {}, print, print, 'darwin-arm64'), 1);
      assert.match(lines.join('\n'), /^XLA requires linux-x64, and this machine is darwin-arm64; .*$/);
    }
  });
});
