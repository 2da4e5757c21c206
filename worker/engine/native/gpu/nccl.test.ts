import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { env, execPath } from 'node:process';
import { promisify } from 'node:util';
import { runCommand } from '../../install/command.ts';
import { installProblem } from '../../install/installed.ts';

const native = path.resolve(import.meta.dirname, '..');

/** What rank 0 does before any GPU connects. It needs NCCL and a network, but no GPU. */
const invite = `
import { loadAddon } from '${native}/../install/load.ts';
import { gpuRelease } from '${native}/../install/release.ts';
import { NcclAllReduce } from '${native}/gpu/all-reduce.ts';
const said = { code: 'invited', message: '' };
try {
  new NcclAllReduce(loadAddon(gpuRelease, process.env)).invite();
} catch ({ code, message }) {
  Object.assign(said, { code, message });
}
console.log(JSON.stringify({ ...said, blocking: process.env.NCCL_COMM_BLOCKING }));
process.exit();
`;

async function invited(more: Record<string, string>) {
  const options = { env: { ...env, ...more } };
  const { stdout } = await promisify(execFile)(execPath, ['--input-type=module', '-e', invite], options);
  return JSON.parse(stdout.trim().split('\n').at(-1) ?? '') as { code: string; message: string; blocking: string };
}

describe('the installed NCCL @gpu', function () {
  this.timeout(60_000);
  before(function () {
    const problem = installProblem(env, 'gpu');
    if (problem === undefined) return;
    console.log(`      left out: ${problem}`);
    this.skip();
  });

  it('never blocks a thread, whatever the environment says: such a thread could not end when a rank is lost', async () => {
    const { code, blocking } = await invited({ NCCL_SOCKET_IFNAME: 'lo', NCCL_COMM_BLOCKING: '1' });
    assert.deepEqual([code, blocking], ['invited', '0']);
  });

  it('is said to lack a network interface where NCCL_SOCKET_IFNAME names none', async () => {
    const { code, message } = await invited({ NCCL_SOCKET_IFNAME: 'none0' });
    assert.equal(code, 'engineMissing');
    assert.match(message, /^rank 0 has no network interface .*; correct NCCL_SOCKET_IFNAME/);
  });

  it('is said to be too old if LD_LIBRARY_PATH has an older one, with its file', async function () {
    const folder = mkdtempSync(path.join(tmpdir(), 'hayate-nccl-'));
    try {
      const source = path.join(folder, 'old.cc');
      writeFileSync(source, 'extern "C" int ncclGetVersion(int* version) { *version = 21403; return 0; }');
      await runCommand('g++', ['-shared', '-fPIC', source, '-o', path.join(folder, 'libnccl.so.2')]);
      const { code, message } = await invited({ LD_LIBRARY_PATH: folder });
      assert.equal(code, 'engineMissing');
      assert.match(message, new RegExp(`^NCCL 2.14.3 is too old, .*: ${folder}/libnccl.so.2; .* LD_LIBRARY_PATH$`));
    } finally {
      rmSync(folder, { recursive: true });
    }
  });
});
