import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { existsSync, mkdtempDisposableSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { terminationMessage } from '@hayate/crds/worker-report.ts';
import { createJob, freshCluster, isFinished, mnistJob, waitForJob } from '../e2e/local-cluster.ts';

const program = path.resolve(import.meta.dirname, '../e2e/programs/segfault.ts');
const load = path.resolve(import.meta.dirname, '../../worker/install/xla/load.ts');

/** Runs `code` in a process that reports crashes as rank 3. */
function run(code: string) {
  using directory = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-crash-'));
  const log = path.join(directory.path, 'termination-log');
  const script = `(await import('${load}')).reportCrashes('${log}', 3, process.env); ${code}`;
  const ended = spawnSync(process.execPath, ['-e', script], { cwd: directory.path, encoding: 'utf8' });
  const logged = existsSync(log) ? terminationMessage.parse(JSON.parse(readFileSync(log, 'utf8'))) : undefined;
  return { ...ended, logged };
}

describe('a crash in native code @native @linux', function () {
  this.timeout(300_000);

  for (const name of ['SIGSEGV', 'SIGBUS', 'SIGILL', 'SIGFPE', 'SIGABRT'])
    it(`writes the stack trace to the termination log and to stderr, and dies of its ${name}`, () => {
      const { signal, stderr, logged } = run(`process.kill(process.pid, '${name}')`);
      assert.equal(signal, name, stderr);
      assert.partialDeepStrictEqual(logged, { class: 'killed', reason: 'Crashed', rank: 3 });
      assert.match(logged!.message, new RegExp(`^crashed .* ${name}.*\n  at libc\\S+\\+0x\\w+ kill\n.* uv_kill\n`));
      assert.ok(stderr.includes(logged!.message));
    });

  it('is not an out-of-bounds access of WebAssembly, which also raises SIGSEGV', () => {
    // (module (memory 1) (func (export "f") (drop (i32.load (i32.const -1)))))
    const module = '0061736d01000000010401600000030201000503010001070501016600000a0a010800417f2802001a0b';
    const { status, stdout, logged } = run(`
      const { instance } = await WebAssembly.instantiate(Buffer.from('${module}', 'hex'));
      try { instance.exports.f(); } catch (error) { console.log(error.message); }`);
    assert.deepEqual([status, stdout, logged], [0, 'memory access out of bounds\n', undefined]);
  });

  it("leaves its rank and stack trace in the job's status, from a pod with two ranks", async () => {
    const cluster = await freshCluster();
    try {
      const spec = {
        workers: { replicas: 1, processesPerWorker: 2 },
        training: { program: { module: program }, globalBatchSize: 8, steps: 10 },
        failurePolicy: { maxRestarts: 0 },
      };
      await createJob(cluster, mnistJob('crash', spec));
      const { status } = await waitForJob(cluster, 'crash', isFinished, 250_000);
      const [failure] = status?.failures ?? [];
      assert.partialDeepStrictEqual(failure, { class: 'killed', reason: 'Crashed', rank: 1, exitCode: 139 });
      assert.match(failure!.message, /^crashed in native code with SIGSEGV[^]*\n {2}at xla-addon-\w+\.node\+0x/);
    } finally {
      await cluster.remove();
    }
  });
});
