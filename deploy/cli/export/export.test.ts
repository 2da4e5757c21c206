import assert from 'node:assert/strict';
import { lutimesSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, utimesSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { validateTrainingJob } from '@hayate/crds/schema/validate.ts';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { Pod } from '@hayate/operator/kube/core.ts';
import { digestState } from '@hayate/worker/checkpoint/digest.ts';
import { encodeCheckpoint } from '@hayate/worker/checkpoint/format.ts';
import type { Terminal } from '../output.ts';
import { exportModels } from './export.ts';
import { findCheckpoints, newestRunOf } from './find.ts';
import { newest, readerPod, workerAgain } from './from-cluster.ts';

describe('checkpoints that are exported', () => {
  let root: string;
  beforeEach(() => {
    root = mkdtempSync(join(tmpdir(), 'hayate-export-'));
  });
  afterEach(() => rmSync(root, { recursive: true, force: true }));

  function put(name: string, writtenSeconds = 1): string {
    const file = join(root, name);
    mkdirSync(dirname(file), { recursive: true });
    writeFileSync(file, '');
    utimesSync(file, writtenSeconds, writtenSeconds);
    return file;
  }

  it('are the newest of each job of a run, though runs share a volume', () => {
    put('volume/checkpoints/uid-a/1/step-5.safetensors');
    const ofA = put('volume/checkpoints/uid-a/2/step-20.safetensors');
    const ofB = put('volume/checkpoints/uid-b/1/step-9.safetensors');
    put('volume/checkpoints/uid-other/1/step-99.safetensors');
    for (const job of ['a', 'b']) {
      mkdirSync(join(root, 'work/default'), { recursive: true });
      symlinkSync(`../.uid/uid-${job}`, join(root, 'work/default', job));
    }
    assert.deepEqual(findCheckpoints(root, undefined), [
      { job: 'a', file: ofA },
      { job: 'b', file: ofB },
    ]);
    assert.throws(() => findCheckpoints(root, 7), /none of step 7, but of 5, 9, 20/);
  });

  it('are those of the newest run where only the job is named', () => {
    for (const [run, seconds] of [
      ['runs/run-1', 100],
      ['runs/run-2', 300],
      ['.', 200],
    ] as const) {
      const link = join(root, run, 'work/default/vgg');
      mkdirSync(dirname(link), { recursive: true });
      symlinkSync('../.uid/u', link);
      lutimesSync(link, seconds, seconds);
    }
    assert.equal(newestRunOf('vgg', root), join(root, 'runs/run-2'));
    assert.equal(newestRunOf('other', root), undefined);
  });

  it('can be exported again beside what was exported before, whose folder has the name of the job', async () => {
    const data = Float32Array.of(1, 2);
    const state = { step: 7, tensors: [{ name: 'dense1/bias', shape: [2], data }] };
    const weights = [{ name: 'dense1/bias', layersName: 'dense_Dense1/bias' }];
    const { tensors } = await digestState(state);
    const chunks = encodeCheckpoint('uid-a', state, tensors, { model: { topology: {}, weights } });
    writeFileSync(put('.hayate/volume/checkpoints/uid-a/1/step-7.safetensors'), Buffer.concat(chunks));
    mkdirSync(join(root, '.hayate/work/default'), { recursive: true });
    symlinkSync('../.uid/uid-a', join(root, '.hayate/work/default/vgg'));
    const written: string[] = [];
    const terminal = { cwd: root, write: (text: string) => written.push(text) } as unknown as Terminal;
    const request = {
      source: 'vgg',
      output: '.',
      best: false,
    };
    const before = process.cwd();
    process.chdir(root);
    try {
      for (const _ of [1, 2]) await exportModels(request, terminal, {});
    } finally {
      process.chdir(before);
    }
    assert.deepEqual(written, Array(2).fill('vgg: 1 weight after 7 steps, in vgg\n'));
    await assert.rejects(exportModels({ ...request, source: './other' }, terminal, {}), /no file or folder \.\/other/);
  });

  it('are found in a folder of checkpoints, the last written first among equals', () => {
    put('x/1/step-5.safetensors', 100);
    const later = put('x/2/step-5.safetensors', 200);
    assert.equal(findCheckpoints(join(root, 'x'), undefined)[0]?.file, later);
    assert.deepEqual(findCheckpoints(later, undefined), [{ job: 'step-5', file: later }]);
    assert.throws(() => findCheckpoints(root, 6), /none of step 6/);
  });

  it('are the best of the last attempt that has one, if that is asked for', () => {
    put('x/1/best.safetensors', 100);
    const best = put('x/2/best.safetensors', 200);
    const step = put('x/2/step-5.safetensors', 300);
    assert.equal(findCheckpoints(join(root, 'x'), 'best')[0]?.file, best);
    assert.equal(findCheckpoints(join(root, 'x'), undefined)[0]?.file, step);
    assert.equal(newest(['/c/u/2/step-9.safetensors', '/c/u/1/best.safetensors'], 'best'), '/c/u/1/best.safetensors');
    put('y/1/step-5.safetensors');
    assert.throws(
      () => findCheckpoints(join(root, 'y'), 'best'),
      /no best model: programs keep one that have validation/,
    );
  });

  it('are those of the highest step on a cluster, and of the last attempt', () => {
    const files = ['/c/u/1/step-9.safetensors', '/c/u/2/step-10.safetensors', '/c/u/3/step-10.safetensors', ''];
    assert.equal(newest(files, undefined), '/c/u/3/step-10.safetensors');
    assert.equal(newest(files, 9), '/c/u/1/step-9.safetensors');
    assert.equal(newest(files, 8), undefined);
  });

  it('are read by a pod that has the volumes of worker 0, but neither its GPUs nor its program', () => {
    const worker = {
      metadata: { name: 'vgg-w0-a1' },
      spec: {
        volumes: [{ name: 'data' }],
        containers: [
          {
            name: 'worker',
            image: 'w:1',
            command: ['train'],
            resources: { limits: { 'nvidia.com/gpu': 1 } },
            volumeMounts: [{ name: 'data', mountPath: '/volume' }],
          },
        ],
      },
    } as unknown as Pod;
    const job = { metadata: { name: 'vgg', namespace: 'vision', uid: 'u' } } as TrainingJob;
    const { spec, metadata } = readerPod(job, worker, 'x1');
    const [container] = spec.containers;
    assert.equal(metadata.name, 'vgg-export-x1');
    assert.deepEqual(spec['volumes'], [{ name: 'data' }]);
    assert.deepEqual(container?.['volumeMounts'], [{ name: 'data', mountPath: '/volume' }]);
    assert.deepEqual(Object.keys(container?.resources?.limits ?? {}), ['cpu', 'memory']);
    assert.deepEqual(Object.keys(container?.resources?.requests ?? {}), ['cpu', 'memory']);
    assert.notDeepEqual(container?.['command'], ['train']);
  });

  it('are read from the claim that the job names, where its pods are gone', () => {
    const checked = validateTrainingJob({
      apiVersion: 'hayate.dev/v1alpha1',
      kind: 'TrainingJob',
      metadata: { name: 'vgg', namespace: 'vision' },
      spec: {
        workers: { replicas: 1 },
        training: { program: { builtin: 'mnist' }, globalBatchSize: 1, steps: 1 },
        checkpoint: { volumeClaimName: 'data' },
      },
    });
    assert.ok(checked.ok);
    const job = { ...checked.job, metadata: { name: 'vgg', namespace: 'vision', uid: 'u' } } as TrainingJob;
    const { spec } = readerPod(job, workerAgain(job), 'x1');
    const mount = spec.containers[0]?.volumeMounts?.find(({ mountPath }) => mountPath === '/volume');
    const volume = spec.volumes?.find(({ name }) => name === mount?.name);
    assert.deepEqual(volume?.persistentVolumeClaim, { claimName: 'data' });
    assert.equal(spec.securityContext?.runAsUser, 1000);
  });
});
