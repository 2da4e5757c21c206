import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { withCudaPlugin } from '../gpu/cuda-plugin.ts';
import { publishedJobs, trainingOf } from './published-jobs.ts';
import { peerServer, type Server } from './servers.ts';

describe('heads on published weights, from a manifest to a pipeline @long', function () {
  this.timeout(3_600_000);
  let folder: string;
  beforeEach(() => (folder = mkdtempSync(join(tmpdir(), 'hayate-published-'))));
  afterEach(() => rmSync(folder, { recursive: true }));
  let peer: Server;
  before(() => (peer = peerServer(tmpdir(), 'heads.py')));
  after(() => peer.stop());

  async function hayate(args: string[], env = process.env): Promise<string[]> {
    const cli = join(import.meta.dirname, '../../deploy/cli/hayate.js');
    const { stdout } = await promisify(execFile)(process.execPath, [cli, ...args], { cwd: folder, env });
    return stdout.trim().split('\n');
  }

  function writeManifest(name: string, spec: object): void {
    const manifest = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name }, spec };
    writeFileSync(join(folder, 'job.yaml'), JSON.stringify(manifest));
  }

  async function planOf(training: object, processesPerWorker: number, env = process.env): Promise<string> {
    const workers = { replicas: 1, processesPerWorker, resourceName: 'nvidia.com/gpu' };
    writeManifest('job', { workers, training: { ...training, precision: 'BFloat16', steps: 10 } });
    const lines = await hayate(['plan', 'job.yaml', '--gpu', 'h200', '--verbose'], env);
    console.log(`      ${lines[0]}`);
    return lines.join(' ').replaceAll(/\s+/g, ' ');
  }

  for (const [name, job] of Object.entries(publishedJobs))
    it(`${name} compiles for an H200`, async () => {
      const plan = await planOf(trainingOf(job, folder), 1, await withCudaPlugin(process.env));
      assert.match(plan, /job fits on .* compiled by XLA/);
    });

  it('a reward model of Qwen3-8B has a plan for eight H200s', async () => {
    const parameters = {
      model: join(import.meta.dirname, '../gpu/qwen3-8b'),
      data: '/absent.jsonl',
      sequenceLength: 4096,
    };
    const plan = await planOf({ program: { builtin: 'reward-model' }, parameters, globalBatchSize: 16 }, 8);
    assert.match(plan, /job fits on /);
  });

  for (const [name, job] of Object.entries(publishedJobs))
    it(`${name} has the job's validation metrics in its default export`, async () => {
      writeManifest(name, { workers: { replicas: 1 }, training: { ...trainingOf(job, folder), epochs: 1 } });
      const { metrics } = JSON.parse((await hayate(['run', 'job.yaml', '--json'])).at(-1)!).validation;
      await hayate(['export', name]);
      const expected = job.task.metricsOf(
        await peer.call('scores', { export: join(folder, name), inputs: job.task.inputs }),
      );
      console.log(`      job ${JSON.stringify(metrics)}, pipeline ${JSON.stringify(expected)}`);

      // A merged export has the type of its base model, and SmolLM2's bfloat16 rounds the weights.
      const { dtype, ...config } = JSON.parse(readFileSync(join(folder, name, 'config.json'), 'utf8'));
      const tolerance = dtype === 'float32' ? 2e-4 : 0.03;
      for (const [metric, value] of Object.entries(expected))
        assert.ok(Math.abs(metrics[metric] - value) <= tolerance * Math.max(1, Math.abs(value)), metric);
      if (name === 'cross-encoder') assert.match(config.sbert_ce_default_activation_function, /Identity$/);
    });
});
