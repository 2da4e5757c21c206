import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { env, execPath } from 'node:process';
import { promisify } from 'node:util';
import { runCommand } from '../../../install/command.ts';
import { installProblem } from '../../testing/native-setup.ts';
import { skipTest } from '../../testing/skip.ts';

/** Creates an NCCL unique id, which needs NCCL and a network interface but no GPU. */
const script = `
import { NcclAllReduce } from '${import.meta.dirname}/all-reduce.ts';
import { loadPlugin } from '${import.meta.dirname}/../../../install/xla/load.ts';
const result = { code: 'ok', message: '' };
try {
  new NcclAllReduce({ plugin: loadPlugin('gpu', process.env), native: {} }).getUniqueId();
} catch ({ code, message }) {
  Object.assign(result, { code, message });
}
console.log(JSON.stringify({ ...result, blocking: process.env.NCCL_COMM_BLOCKING }));
process.exit();
`;

async function tryGetUniqueId(more: Record<string, string>) {
  const options = { env: { ...env, ...more } };
  const { stdout } = await promisify(execFile)(execPath, ['--input-type=module', '-e', script], options);
  return JSON.parse(stdout.trim().split('\n').at(-1) ?? '') as { code: string; message: string; blocking: string };
}

describe('the installed NCCL @gpu', function () {
  this.timeout(60_000);
  before(function () {
    const problem = installProblem(env, 'gpu');
    if (problem !== undefined) skipTest(this, problem);
  });

  it('stays nonblocking, and so abortable, regardless of NCCL_COMM_BLOCKING', async () => {
    const { code, blocking } = await tryGetUniqueId({ NCCL_SOCKET_IFNAME: 'lo', NCCL_COMM_BLOCKING: '1' });
    assert.deepEqual([code, blocking], ['ok', '0']);
  });

  it('reports an NCCL_SOCKET_IFNAME that matches no interface', async () => {
    const { code, message } = await tryGetUniqueId({ NCCL_SOCKET_IFNAME: 'none0' });
    assert.equal(code, 'engineMissing');
    assert.match(message, /^rank 0 has no network interface .*; correct NCCL_SOCKET_IFNAME/);
  });

  it('reports the path of an outdated library', async function () {
    const directory = mkdtempSync(path.join(tmpdir(), 'hayate-nccl-'));
    try {
      const source = path.join(directory, 'old.cc');
      writeFileSync(source, 'extern "C" int ncclGetVersion(int* version) { *version = 22501; return 0; }');
      await runCommand('g++', ['-shared', '-fPIC', source, '-o', path.join(directory, 'libnccl.so.2')]);
      const { code, message } = await tryGetUniqueId({ HAYATE_NCCL_LIBRARY: path.join(directory, 'libnccl.so.2') });
      assert.equal(code, 'engineMissing');
      assert.match(
        message,
        new RegExp(`^NCCL 2.25.1 is too old, .*: ${directory}/libnccl.so.2; .* HAYATE_NCCL_LIBRARY`),
      );
    } finally {
      rmSync(directory, { recursive: true });
    }
  });
});
