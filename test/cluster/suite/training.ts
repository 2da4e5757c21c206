import assert from 'node:assert/strict';
import { existsSync, mkdtempDisposableSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { parse } from 'yaml';
import { createJob, freshCluster, isFinished, waitForJob } from '../../e2e/local-cluster.ts';
import { apply, jobUntil, registry, run, waitForSuccess } from '../kubernetes.ts';

const examples = path.resolve(import.meta.dirname, '../../../deploy/examples');
const read = (name: string) => parse(readFileSync(path.join(examples, name), 'utf8')) as TrainingJob;

describe('A job on a real cluster', () => {
  it('produces the same weights as a local run, and keeps them for `hayate export`', async () => {
    // XLA's rounding depends on its number of threads, which differs between a pod and a local rank by default.
    const { metadata, spec, ...rest } = read('mnist.yaml');
    const worker = { ...spec.workers.template?.spec?.containers?.[0], env: [{ name: 'PJRT_NPROC', value: '1' }] };
    const workers = { ...spec.workers, template: { spec: { containers: [worker] } } };
    // The accuracy is 95 % by then, and any difference would have reached the weights.
    const training = { ...spec.training, steps: 50 };
    const job = { ...rest, metadata: { ...metadata, namespace: 'default' }, spec: { ...spec, workers, training } };
    await apply(job);
    const { progress } = await waitForSuccess('mnist');
    const accuracy = progress?.validation?.metrics['accuracy'];
    assert.ok(Number(accuracy) > 0.9, `accuracy ${accuracy}`);

    using exported = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-export-'));
    await run('npx', ['hayate', 'export', 'mnist', '--namespace', 'default', '--output', exported.path]);
    assert.ok(existsSync(path.join(exported.path, 'mnist/model.safetensors')));

    assert.equal(progress?.engine, 'xla');
    const engine = process.env['HAYATE_ENGINE'];
    process.env['HAYATE_ENGINE'] = 'xla';
    const local = await freshCluster();
    try {
      await createJob(local, job);
      const { status } = await waitForJob(local, 'mnist', isFinished, 500_000);
      assert.equal(progress?.weightsDigest, status?.progress?.weightsDigest);
    } finally {
      process.env['HAYATE_ENGINE'] = engine ?? '';
      await local.remove();
    }
  });

  it('is refused before it trains if it has no storage', async () => {
    const { spec, ...job } = read('mnist.yaml');
    await apply({ ...job, spec: { ...spec, checkpoint: {} } });
    const { conditions, progress } = await jobUntil('mnist', ({ phase }) => phase === 'Failed');
    assert.equal(conditions?.find(({ type }) => type === 'Failed')?.reason, 'NoVolume');
    assert.equal(progress, undefined);
  });

  it('is refused by kubectl apply if a field of the pod stands beside the spec of its template', async () => {
    const { spec, ...job } = read('mnist.yaml');
    const template = { ...spec.workers.template, nodeSelector: { pool: 'gpu' } };
    const misindented = { ...job, spec: { ...spec, workers: { ...spec.workers, template } } };
    await assert.rejects(apply(misindented), /unknown field .*nodeSelector/);
  });

  it('runs a program from a custom worker image', async () => {
    const { spec, ...job } = read('custom-program.yaml');
    const template = { spec: { containers: [{ name: 'worker', image: `${registry}/custom-program:1` }] } };
    await apply({ ...job, spec: { ...spec, workers: { ...spec.workers, template } } });
    await waitForSuccess('custom-program');
  });

  it('runs a program uploaded by `hayate submit` and prints the usual report', async () => {
    const submit = () => run('npx', ['hayate', 'submit', path.join(examples, 'custom-program.yaml'), '--verbose']);
    assert.match(await submit(), /weights +[0-9a-f]{16}, identical on all 2 ranks/);
    assert.match(await submit(), /custom-program has already finished/);
  });
});
