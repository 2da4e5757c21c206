import assert from 'node:assert/strict';
import { existsSync, mkdtempDisposableSync, readFileSync } from 'node:fs';
import { availableParallelism, tmpdir } from 'node:os';
import path from 'node:path';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { parse } from 'yaml';
import { createJob, freshCluster, isFinished, waitForJob } from '../../e2e/local-cluster.ts';
import { apply, kubectl, registry, run, waitForSuccess } from '../kubernetes.ts';

const examples = path.resolve(import.meta.dirname, '../../../crds/examples');
const read = (name: string) => parse(readFileSync(path.join(examples, name), 'utf8')) as TrainingJob;

describe('A job on a real cluster', () => {
  it('produces the same weights as a local run, and keeps them for `hayate export`', async () => {
    await kubectl('apply', '--filename', path.join(examples, 'mnist.yaml'));
    const { progress } = await waitForSuccess('mnist');
    const accuracy = progress?.validation?.metrics['accuracy'];
    assert.ok(Number(accuracy) > 0.9, `accuracy ${accuracy}`);

    using exported = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-export-'));
    await run('npx', ['hayate', 'export', 'mnist', '--namespace', 'default', '--output', exported.path]);
    assert.ok(existsSync(path.join(exported.path, 'mnist/model.safetensors')));

    assert.equal(progress?.engine, 'xla');
    // XLA's rounding depends on its threads. A pod without a CPU limit uses all cores, but local ranks share them.
    process.env['PJRT_NPROC'] = String(availableParallelism());
    process.env['HAYATE_ENGINE'] = 'xla';
    const local = await freshCluster();
    try {
      const { metadata, ...job } = read('mnist.yaml');
      await createJob(local, { ...job, metadata: { ...metadata, namespace: 'default' } });
      const { status } = await waitForJob(local, 'mnist', isFinished, 500_000);
      assert.equal(progress?.weightsDigest, status?.progress?.weightsDigest);
    } finally {
      await local.remove();
    }
  });

  it('runs a program from a custom worker image', async () => {
    const { spec, ...job } = read('custom-program.yaml');
    const template = { spec: { containers: [{ name: 'worker', image: `${registry}/custom-program:1` }] } };
    await apply({ ...job, spec: { ...spec, workers: { ...spec.workers, template } } });
    await waitForSuccess('custom-program');
  });

  it('runs a program uploaded by `hayate submit` and prints the usual report', async () => {
    const submit = () => run('npx', ['hayate', 'submit', path.join(examples, 'custom-program.yaml')]);
    assert.match(await submit(), /weights +[0-9a-f]{16}, identical on all 2 ranks/);
    assert.match(await submit(), /custom-program has already finished/);
  });
});
