import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { runCommand } from '../../../install/command.ts';
import { xlaPaths } from '../../../install/xla/paths.ts';
import type { BufferId } from './client.ts';
import { openPjrtClient } from './open.ts';

const device = process.env['HAYATE_TEST_DEVICE'] === 'gpu' ? 'gpu' : 'cpu';

describe(`openPjrtClient ${device === 'gpu' ? '@gpu' : '@native'}`, function () {
  this.timeout(60_000);
  let directory: string;
  before(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-plugin-'));
  });
  after(() => rmSync(directory, { recursive: true }));

  const code = 'engineMissing';
  const open = (plugin: string, on: 'cpu' | 'gpu' = device) =>
    openPjrtClient(on, { ...process.env, HAYATE_XLA_PLUGIN: plugin });

  it('names the command that installs a missing plugin or addon', () => {
    const empty = { XDG_CACHE_HOME: directory };
    assert.throws(() => openPjrtClient('cpu', empty), { code, message: /not installed; run npx hayate install cpu$/ });
    assert.throws(() => openPjrtClient('gpu', empty), { code, message: /not installed; run npx hayate install gpu$/ });
    assert.throws(() => openPjrtClient('gpu', { ...empty, HAYATE_XLA_PLUGIN: process.execPath }), {
      code,
      message: /^the XLA engine is not installed/,
    });
    assert.throws(() => open('/nowhere.so'), { code, message: /nowhere.so does not exist; correct HAYATE_XLA_PLUGIN/ });
  });

  it('rejects a file that is not a compatible plugin', async () => {
    const [source, old] = [path.join(directory, 'old.cc'), path.join(directory, 'old.so')];
    writeFileSync(
      source,
      'struct { long head[4]; int major, minor; } api{{}, 0, 40};\nextern "C" void* GetPjrtApi() { return &api; }',
    );
    await runCommand('g++', ['-shared', '-fPIC', source, '-o', old]);
    const { plugin, addon } = xlaPaths(process.env, device);
    assert.throws(() => open(old), { code, message: /is incompatible: it implements PJRT API 0\.40, but 0\.81/ });
    assert.throws(() => open(source), { code, message: /is incompatible: the library cannot be loaded/ });
    assert.throws(() => open(addon), { code, message: /is incompatible: the library lacks GetPjrtApi/ });
    assert.throws(() => open(plugin, device === 'gpu' ? 'cpu' : 'gpu'), { code, message: /it is not a [CG]PU plugin/ });
  });

  it('sets environment variables while another thread reads them', () => {
    const setter = `import('${import.meta.resolve('../../../install/xla/load.ts')}').then(({ loadPlugin }) => {
      const { addon } = loadPlugin('${device}', process.env);
      for (let at = 0; at < 3000; at++) addon.setEnvironment('VARIABLE_' + at, 'set');
    })`;
    const reader = `new worker_threads.Worker(process.argv[1], { eval: true }); while (!process.env.VARIABLE_2999);`;
    const { status, signal } = spawnSync(process.execPath, ['-e', reader, setter], { timeout: 50_000 });
    assert.deepEqual([status, signal], [0, null]);
  });

  it('reports out of memory in a dependent download', () => {
    const client = openPjrtClient(device, process.env);
    // More than any GPU has, or than the address space of a process.
    const huge = `tensor<${2 ** (device === 'gpu' ? 37 : 46)}xf32>`;
    const text = `func.func @main(%x: tensor<f32>) -> (tensor<f32>, ${huge}) {
      %y = stablehlo.broadcast_in_dim %x, dims = [] : (tensor<f32>) -> ${huge}
      return %x, %y : tensor<f32>, ${huge}
    }`;
    const negate =
      'func.func @main(%x: tensor<f32>) -> tensor<f32> { %y = stablehlo.negate %x : tensor<f32> return %y : tensor<f32> }';
    const run = (program: string, input: BufferId) =>
      client.execute(client.compileSync(program, {}), [input])[0] as BufferId;
    const scalar = new Float32Array(1);
    const input = client.upload(scalar, { type: 'f32', shape: [] });
    assert.throws(() => client.wait(client.download(run(negate, run(text, input)), scalar)), {
      code: 'outOfMemory',
      message: /lower memory\.budget or training\.microBatchSize/,
    });
    client.dispose();
  });

  for (const scenario of ['main exit', 'worker terminate', 'worker signal']) {
    it(`exits cleanly with work in flight: ${scenario}`, () => {
      const script = path.join(import.meta.dirname, 'testing/busy-process.ts');
      const { status, signal, stderr } = spawnSync(process.execPath, [script, ...scenario.split(' ')], {
        encoding: 'utf8',
        timeout: 50_000,
        killSignal: 'SIGKILL',
      });
      assert.deepEqual({ status, signal, stderr }, { status: 7, signal: null, stderr: '' });
    });
  }
});

describe('the CPU plugin @native', () => {
  it('starts only as many threads for CPUs as PJRT_NPROC allows', () => {
    const script = `import('${import.meta.resolve('./open.ts')}').then(({ openPjrtClient }) => {
      openPjrtClient('cpu', process.env).compileSync('func.func @main() { return }', {});
      const names = fs.globSync('/proc/self/task/*/comm').map((file) => fs.readFileSync(file, 'utf8'));
      console.log(names.filter((name) => name.includes('XLAEigen')).length);
    })`;
    const threadsWith = (PJRT_NPROC: string) =>
      Number(spawnSync(process.execPath, ['-e', script], { env: { ...process.env, PJRT_NPROC } }).stdout);
    assert.deepEqual(['1', '3'].map(threadsWith), [1, 3]);
  });
});
