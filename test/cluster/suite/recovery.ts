import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { createJob, mnistJob } from '../../e2e/local-cluster.ts';
import {
  applySmallProgram,
  client,
  jobUntil,
  killContainer,
  kubectl,
  onNode,
  operatorNamespace,
  run,
  smallProgram,
  waitForSuccess,
} from '../kubernetes.ts';

/** About 20 s of training, which leaves time to inject each fault on any machine. */
const steps = 200;
/** Each worker reads a file from the claim that also holds the checkpoints. */
const parameters = { batchMs: 100, remoteUrl: '/data/tokens.bin' };
const podWithData = {
  volumes: [{ name: 'data', persistentVolumeClaim: { claimName: 'checkpoints' } }],
  containers: [
    { name: 'worker', volumeMounts: [{ name: 'data', mountPath: '/data', subPath: 'data', readOnly: true }] },
  ],
};

describe('A job with persistent checkpoints', () => {
  let undisturbed: string | undefined;

  const start = (name: string): Promise<void> => {
    const spec = {
      workers: { replicas: 2, template: { spec: podWithData } },
      training: { program: smallProgram, parameters, globalBatchSize: 8, steps },
      checkpoint: { everySteps: 10, volumeClaimName: 'checkpoints' },
    };
    return createJob({ client }, mnistJob(name, spec));
  };

  /** Injects a fault after the first checkpoint, and checks that the final weights match a fault-free run. */
  const survives = async (name: string, injectFault: () => Promise<unknown>): Promise<TrainingJobStatus> => {
    await start(name);
    // The first checkpoint can precede the readiness probes, and a failure until then restarts all workers.
    await jobUntil(name, ({ phase, checkpoint }) => phase === 'Running' && (checkpoint?.step ?? 0) > 0);
    await injectFault();
    const status = await waitForSuccess(name);
    assert.equal(status.progress?.weightsDigest, undisturbed);
    return status;
  };

  const restarts = async (name: string, pods: string[], injectFault: () => Promise<unknown>): Promise<void> => {
    const { attempt = 1 } = await survives(name, injectFault);
    assert.ok(attempt > 1, 'the job did not restart');
    for (const pod of pods)
      assert.match(await kubectl('logs', `${name}-${pod}`), new RegExp(`from step [1-9][0-9]* to ${steps}`));
  };

  const continues = async (name: string, injectFault: () => Promise<unknown>): Promise<void> => {
    const { failures = [] } = await survives(name, injectFault);
    // On a busy machine, a rank may be starved of CPU for seconds and get fenced by its peers.
    const others = failures.filter(({ reason }) => reason !== 'Fenced');
    assert.deepEqual(others, []);
  };

  before(async () => {
    await applySmallProgram();
    await onNode('mkdir --parents /var/checkpoints/data && seq 100 > /var/checkpoints/data/tokens.bin');
    await start('undisturbed');
    undisturbed = (await waitForSuccess('undisturbed')).progress?.weightsDigest;
    assert.ok(undisturbed);
  });

  const assertExports = async (name: string): Promise<void> => {
    const directory = await mkdtemp(path.join(tmpdir(), 'hayate-exported-'));
    try {
      const printed = await run('npx', ['hayate', 'export', name, '--output', directory]);
      assert.match(printed, new RegExp(`after ${steps} steps`));
      const { format } = JSON.parse(readFileSync(path.join(directory, name, 'model.json'), 'utf8'));
      assert.equal(format, 'layers-model');
    } finally {
      await rm(directory, { recursive: true });
    }
  };

  // One test, because the hooks delete the job after it.
  it('can be exported after it has finished, also without its ConfigMap, unless a quota forbids it @slow', async () => {
    await assertExports('undisturbed');

    await kubectl('wait', '--for=jsonpath={.status.phase}=Succeeded', 'pod/undisturbed-w0-a1', '--timeout=5m');
    await kubectl('delete', 'configmap', 'programs');
    try {
      await assertExports('undisturbed');
    } finally {
      await applySmallProgram();
    }

    await kubectl('create', 'quota', 'no-pods', '--hard=pods=0');
    try {
      await kubectl('wait', '--for=jsonpath={.status.hard.pods}=0', 'quota/no-pods', '--timeout=5m');
      const refusal = /cannot read the volume of job undisturbed: pods .* exceeded quota/;
      await assert.rejects(assertExports('undisturbed'), refusal);
    } finally {
      await kubectl('delete', 'quota', 'no-pods');
    }
  });

  it('replaces only rank 0 after it is killed, and can then be exported', async () => {
    await restarts('killed', ['w0-a2', 'w1-a1'], () => killContainer('killed-w0-a1'));
    await assertExports('killed');
    // Only some versions of Kubernetes fail to start a pod that lists a claim twice, so check the pod itself.
    const claims = await kubectl('get', 'pod', 'killed-w0-a2', '--output=jsonpath={.spec.volumes..claimName}');
    assert.equal(claims.trim(), 'checkpoints');
  });

  it('replaces only a pod that is deleted @slow', () =>
    restarts('deleted', ['w0-a1', 'w1-a2'], () => kubectl('delete', 'pod', 'deleted-w1-a1')));

  it('resumes from the latest checkpoint after a suspension @slow', () =>
    restarts('suspended', ['w0-a2', 'w1-a2'], async () => {
      const suspend = (value: boolean) =>
        kubectl('patch', 'trainingjob', 'suspended', '--type=merge', `--patch={"spec":{"suspend":${value}}}`);
      await suspend(true);
      await jobUntil('suspended', ({ phase }) => phase === 'Suspended');
      await kubectl('wait', '--for=delete', 'pod', '--selector=hayate.dev/job=suspended', '--timeout=5m');
      await suspend(false);
    }));

  it('is unaffected by a kubelet restart @slow', () =>
    continues('kubelet', () => onNode('kill $(cat /run/kubelet.pid)')));

  it('is unaffected by an operator failover @slow', () =>
    continues('led', async () => {
      const before = await leader();
      await killContainer(before.split('_')[0] ?? '', operatorNamespace);
      while ((await leader()) === before) await sleep(1000);
    }));
});

/** Identity of the lease holder: its pod name and a random suffix. */
const leader = (): Promise<string> =>
  kubectl(
    'get',
    'lease',
    'hayate-operator',
    '--namespace',
    operatorNamespace,
    '--output=jsonpath={.spec.holderIdentity}',
  );
