/** Two sharded mixtures of experts, one of them elastic, share four nodes under the faults of a seed. */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { goodputAt } from '@hayate/operator/trainingjob/status/status.ts';
import { type JobOptions, WatchedJob } from './job.ts';
import { Pool } from './pool.ts';
import type { Site } from './site.ts';
import { type Fault, planFaults, soakNodes } from './soak-plan.ts';
import { assertClose, type Outcome, runUndisturbed } from './trial.ts';

const stepSeconds = 4;
/** A shutdown gives the workers this long after SIGTERM, like a spot machine. */
const noticeSeconds = 30;

export interface SoakOutcome extends Outcome {
  faults: number;
  attempts: number;
  /** The steps that the job had when the time was up, over those of a job that trains all the time. */
  goodput: number;
  /** The job's step at the start of each fault, and when the time was up. It rises if the job trains in between. */
  stepsAtFaults: number[];
  /** The time in each state of `status.goodput`, when the time was up. Training includes the repeated steps. */
  secondsByState: Record<'starting' | 'training' | 'recovering' | 'queued', number>;
  backoffSeconds: number;
  loss: string | undefined;
  weightsDigest: string | undefined;
}

/** The jobs cannot finish within `minutes`. Then they hurry through the steps that the faults have cost them. */
function optionsOf({ bucketUrl }: Site, minutes: number): JobOptions {
  // The jobs save as they do by default.
  const spec = { memory: { sharding: 'Full' }, checkpoint: { directory: `${bucketUrl}/jobs` } };
  const steps = Math.ceil((60 * minutes) / stepSeconds);
  return { replicas: soakNodes, module: 'experts.ts', steps, parameters: {}, spec };
}

export const runSoakReference = (site: Site, minutes: number): Promise<TrainingJobStatus> =>
  runUndisturbed(site, 'soak-undisturbed', optionsOf(site, minutes));

/** Resolves with the outcomes of the job of fixed size, and of the elastic one. */
export async function soak(
  site: Site,
  seed: number,
  minutes: number,
  reference: TrainingJobStatus,
): Promise<SoakOutcome[]> {
  await using pool = new Pool(`soak-${seed}`);
  await pool.add(soakNodes);
  const totalMs = 60_000 * minutes;
  const parameters = { batchMs: 1000 * stepSeconds, hurryAtMs: Date.now() + totalMs };
  const options = { ...optionsOf(site, minutes), pool: pool.name, parameters };
  await using fixed = await WatchedJob.submit(site, `${pool.name}-fixed`, options);
  const elasticOptions = { ...options, minReplicas: 2, device: 'example.com/other-device' } as const;
  await using elastic = await WatchedJob.submit(site, `${pool.name}-elastic`, elasticOptions);
  const jobs = [fixed, elastic];

  const faults = planFaults(seed, 60 * minutes);
  const stepsAtFaults: number[][] = [];
  // A boot takes time that the plan does not know, so the faults of one node wait for each other.
  const injectOn = async (node: number, startMs = performance.now()) => {
    for (const fault of faults.filter((each) => each.node === node)) {
      await sleep(Math.max(0, startMs + 1000 * fault.startSeconds - performance.now()));
      stepsAtFaults.push(jobs.map(({ step }) => step));
      await inject(site, pool, jobs, fault);
    }
  };
  const atEnd = sleep(totalMs).then(() => ({
    steps: jobs.map(({ step }) => step),
    times: jobs.map(({ status }) => goodputAt(status.goodput!, Date.now())),
  }));
  await Promise.all(pool.nodes.map((_, node) => injectOn(node)));
  const { steps, times } = await atEnd;

  const outcomeOf = async (job: WatchedJob, index: number): Promise<SoakOutcome> => {
    const failure = await assertResult(job, reference).then(
      () => ({}),
      (error: Error) => ({ error: error.stack ?? error.message }),
    );
    const { name, history, status } = job;
    const { loss, weightsDigest } = status.progress ?? {};
    const goodput = steps[index]! / options.steps;
    const { startingSeconds, trainingSeconds, recoveringSeconds, queuedSeconds } = times[index]!;
    return {
      name,
      history,
      faults: faults.length,
      attempts: status.attempt ?? 0,
      goodput,
      stepsAtFaults: [...stepsAtFaults, steps].map((each) => each[index]!),
      secondsByState: {
        starting: startingSeconds,
        training: trainingSeconds,
        recovering: recoveringSeconds,
        queued: queuedSeconds,
      },
      backoffSeconds: job.backoffSeconds,
      loss,
      weightsDigest,
      ...failure,
    };
  };
  return await Promise.all(jobs.map(outcomeOf));
}

async function assertResult(job: WatchedJob, { progress: expected }: TrainingJobStatus): Promise<void> {
  const { progress, elastic } = await job.untilSucceeded(900_000);
  assert.equal(progress?.sharding, 'Full');
  if (elastic === undefined) assert.equal(progress.weightsDigest, expected?.weightsDigest ?? 'a digest');
  else assertClose(progress.loss, expected?.loss, 1e-4);
  assert.ok(!job.waits.has('unnamed'));
  assert.deepEqual([...job.intrusivePods], []);
  assert.deepEqual(job.said(/data has changed|add a toleration/), []);
}

async function inject(site: Site, pool: Pool, jobs: readonly WatchedJob[], fault: Fault): Promise<void> {
  const { kind, node: index, seconds } = fault;
  const node = pool.nodes[index]!;
  const note = (text: string) => jobs.forEach((job) => job.note(text));
  const signalWorkers = async (signal: 'SIGKILL' | 'SIGTERM') => {
    const pods = jobs.flatMap((job) => job.pods).filter(({ spec }) => spec.nodeName === node);
    // The fault may find a container that has not started, or has just ended.
    for (const pod of pods) await pool.signal(pod, signal).catch(() => note(`${pod.metadata.name} does not run`));
  };
  const powerCycle = async (offSeconds: number) => {
    await pool.powerOff(node);
    await sleep(1000 * offSeconds);
    await pool.powerOn(node);
  };
  note(`FAULT ${kind} of ${node} for ${seconds} s`);
  switch (kind) {
    case 'kill':
      return await signalWorkers('SIGKILL');
    case 'powerOff':
    case 'reboot':
      return await powerCycle(seconds);
    case 'shutdown':
      await signalWorkers('SIGTERM');
      await sleep(1000 * noticeSeconds);
      return await powerCycle(seconds - noticeSeconds);
    case 'runtime':
      await pool.crashRuntime(node);
      await sleep(1000 * seconds);
      return await powerCycle(0);
    case 'storageOutage':
    case 'dnsOutage': {
      await using _outage = await pool.block(kind === 'dnsOutage' ? site.ports.DNS : site.ports.Storage);
      // A job that trains does not use DNS, and needs the storage only for its next checkpoint.
      await signalWorkers('SIGKILL');
      return await sleep(1000 * seconds);
    }
    case 'cutAll':
    case 'cutApi':
    case 'cutPods':
      await pool.cut(node, ({ cutAll: 'all', cutApi: 'api', cutPods: 'pods' } as const)[kind]);
      await sleep(1000 * seconds);
      return await pool.heal(node);
  }
}
