import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';
import { type EmulatorSettings, emulatedGpu } from './emulator.ts';

const preamble = `
import { openPjrtClient } from '${import.meta.dirname}/../../pjrt/open.ts';
const client = openPjrtClient('gpu', process.env);
const mib = 2 ** 20;
const upload = (sizeMiB) => client.upload(new Uint8Array(sizeMiB * mib), { type: 'ui8', shape: [sizeMiB * mib] });
const report = () => console.log(Math.floor(client.memory().inUse / mib), Math.floor(client.memory().reserved / mib));
`;

describe('the emulated GPU @native', () => {
  /** Runs the script with a growing pool. Returns the MiB in use and in the pool, at each call of `report`. */
  async function reportsOf(script: string, settings: EmulatorSettings): Promise<string[]> {
    const directory = await mkdtemp(path.join(tmpdir(), 'hayate-emulator-'));
    try {
      const env = { ...process.env, ...(await emulatedGpu(directory, settings)) };
      const args = ['--input-type=module', '-e', preamble + script];
      const { stdout } = await promisify(execFile)(process.execPath, args, { env });
      return stdout.trim().split('\n');
    } finally {
      await rm(directory, { recursive: true });
    }
  }

  it("grows, splits and merges as XLA's allocator does, and backs off if other processes hold the memory", async () => {
    const script = `
      const whole = upload(5); report();
      client.destroy(whole);
      const halves = [upload(4), upload(4)]; report();
      for (const half of halves) client.destroy(half);
      upload(8); report();
      upload(40); report();
      try { upload(9); } catch ({ code }) { console.log(code); }`;
    // 70 MiB are left beside the context, and the stream probe takes a region of 2.
    assert.deepEqual(await reportsOf(script, { memoryMiB: 1024, contextMiB: 520, othersMiB: 434 }), [
      // 5 MiB take a region of 8, whose rest is too small to split off.
      '8 10',
      '8 10',
      '8 10',
      // The driver refuses 64 MiB, and grants 90 % of them.
      '65 67',
      'outOfMemory',
    ]);
  }).timeout(300_000);
});
