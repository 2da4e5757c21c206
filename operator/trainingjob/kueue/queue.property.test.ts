import assert from 'node:assert/strict';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import * as fc from 'fast-check';
import { hostnameLabel } from '../../kube/core.ts';
import { conditionOf, isFinished, isTrue } from '../conditions.ts';
import { type Arrival, BusyQueue, type QueueSettings } from '../testing/busy-queue.ts';

const arrival: fc.Arbitrary<Arrival> = fc.record({
  replicas: fc.integer({ min: 1, max: 2 }),
  isElastic: fc.boolean(),
  gpusPerWorker: fc.integer({ min: 1, max: 2 }),
  isUrgent: fc.constantFrom(false, false, false, true),
  behavior: fc.constantFrom('normal', 'normal', 'normal', 'normal', 'slowStart', 'fillsDisk'),
  trainingTicks: fc.constantFrom(2, 6, 30, 30),
});

const faults = ['crash', 'deviceFault', 'brokenNode', 'lostGpu', 'deletedNode', 'returningNode', 'repair'] as const;
const edits = ['typo', 'relabel', 'suspend', 'resume', 'resize'] as const;
const event = fc.record({
  kind: fc.constantFrom('arrival', 'arrival', 'kueueOutage', 'deviceFault', ...faults, ...edits),
  target: fc.nat(11),
  arrival,
  /** For each of the following ticks, the number of writes after which the operator crashes, if it does. */
  crashes: fc.array(fc.option(fc.nat(3), { nil: undefined, freq: 2 }), { maxLength: 6 }),
});
type Event = typeof event extends fc.Arbitrary<infer T> ? T : never;

function repair(queue: BusyQueue, { nodes }: QueueSettings): void {
  queue.faulty.clear();
  for (const { metadata } of queue.nodes.list()) queue.putNode(metadata.name);
  // A node that replaces a deleted one has a new name.
  while (queue.nodes.list().length < nodes) queue.putNode(`node-${nextNode++}`);
}
let nextNode = 100;

function inject(queue: BusyQueue, settings: QueueSettings, { kind, target, arrival: next }: Event): void {
  const job = queue.jobs[target % queue.jobs.length]!;
  const workers = queue.jobs.flatMap((owner) =>
    owner.livePods.flatMap((pod) => (pod.status?.phase === 'Running' ? { owner, pod } : [])),
  );
  const { owner, pod } = workers[target % workers.length] ?? {};
  const node = queue.nodes.get(`/${pod?.spec.nodeName}`);
  queue.isKueueUp = kind !== 'kueueOutage';
  if (kind === 'arrival') queue.submit(next);
  else if (kind === 'repair') repair(queue, settings);
  else if (kind === 'typo' || kind === 'relabel') job.label(kind === 'typo' ? 'typo' : 'gpus');
  else if (kind === 'resume') job.edit({ suspend: false });
  else if (kind === 'suspend' || kind === 'resize') {
    if (job.trainedTicks >= job.arrival.trainingTicks) return;
    job.isEntitled = false;
    // With a resize, the operator has missed the suspension.
    const resized = { ...job.spec.workers, replicas: 3 - job.spec.workers.replicas };
    job.edit(kind === 'suspend' ? { suspend: true } : { workers: resized });
  } else if (owner && pod && node && kind !== 'kueueOutage') {
    if (kind === 'deletedNode') return void queue.nodes.remove(node);
    if (kind === 'returningNode') return queue.restartNode(node.metadata.name);
    if (kind === 'brokenNode') return void queue.faulty.add(node.metadata.name);
    if (kind === 'lostGpu') queue.putNode(node.metadata.name, 1);
    owner.terminate(pod.metadata.name, kind === 'deviceFault' ? 18 : 134);
    owner.ownFailures++;
  }
}

/** Rule 1: no job of the same priority passes one that had quota, unless Kueue or the user has taken it. */
function checkOrder(queue: BusyQueue, { strategy }: QueueSettings): void {
  queue.onAdmission = (admitted, fits) => {
    for (const older of queue.jobs.slice(0, queue.jobs.indexOf(admitted))) {
      const isWaiting = older.isEntitled && older.bookedGpus === 0 && !isFinished(older.status);
      if (!isWaiting || older.arrival.isUrgent !== admitted.arrival.isUrgent) continue;
      assert.ok(strategy === 'BestEffortFIFO' && !fits(older), 'a job was overtaken');
    }
  };
}

function checkInvariants(queue: BusyQueue, settings: QueueSettings, isSettled: boolean): void {
  for (const job of queue.jobs) {
    const {
      status,
      arrival: { gpusPerWorker },
    } = job;
    // Rule 2: Kueue books the GPUs that run, and only those that can.
    const holders = job.livePods.filter(
      ({ spec, metadata }) => queue.nodes.get(`/${spec.nodeName}`) && !metadata.deletionTimestamp,
    );
    assert.ok(holders.length * gpusPerWorker <= job.bookedGpus, 'GPUs run without quota');
    if (holders.length > 0 && !job.has('Evicted')) assert.equal(job.provisioned, job.podSet.count, 'a stale check');
    if (!isSettled) continue;
    if (job.livePods.length === 0 && (isFinished(status) || job.spec.suspend)) assert.equal(job.bookedGpus, 0);
    if (settings.hasTopology && job.has('Admitted') && !job.workload!.status?.unhealthyNodes?.length)
      for (const { spec } of holders) assert.ok(job.slots.includes(spec.nodeSelector![hostnameLabel]!), 'a stray pod');
    if (status.phase === 'Running' && !job.has('Evicted'))
      assert.equal(job.bookedPods, status.workers?.desired, 'unused quota');
    // Rule 3: a job whose workers have all succeeded is finished.
    if (job.completedIn !== undefined) assert.deepEqual([status.phase, status.attempt], ['Succeeded', job.completedIn]);
    // Rule 4: disruptions do not count, and the status is true to kstatus.
    assert.ok((status.restarts?.counted ?? 0) <= job.ownFailures, 'a disruption was counted');
    for (const { reason, node, message } of status.failures ?? [])
      if (reason === 'NodeDeleted') assert.equal(message, `node ${node} was deleted`);
    assert.equal(isTrue(status, 'Stalled'), status.phase === 'Failed');
    assert.equal(isTrue(status, 'Reconciling'), /Pending|Queued|tarting/.test(status.phase!));
  }
}

/** Returns the status that the oldest job had before the nodes were repaired. */
function simulate(settings: QueueSettings, first: Arrival[], events: Event[], races: boolean[]): TrainingJobStatus {
  const queue = new BusyQueue(settings);
  let race = 0;
  queue.winsRace = () => races[race++] ?? false;
  checkOrder(queue, settings);
  let quietTicks = 0;
  const tick = (writes?: number) => {
    queue.tick(writes);
    quietTicks = writes === undefined ? quietTicks + 1 : 0;
    checkInvariants(queue, settings, quietTicks > 1);
    // Rule 2: no pod stays pinned to a node that cannot take it.
    if (settings.hasTopology && quietTicks > 12) for (const job of queue.jobs) assert.ok(job.unschedulableTicks <= 12);
  };
  for (const each of first) queue.submit(each);
  for (let count = 0; count < 3; count++) tick();
  for (const each of events) {
    inject(queue, settings, each);
    quietTicks = 0;
    for (const writes of each.crashes) tick(writes);
  }
  queue.isKueueUp = true;
  for (let count = 0; count < 15; count++) tick();
  const unrepaired = queue.jobs[0]!.status;

  // Rule 3: once the faults are over, every job ends.
  repair(queue, settings);
  for (const job of queue.jobs) {
    job.label('gpus');
    job.edit({ suspend: false });
  }
  quietTicks = 0;
  for (let count = 0; count < 1500 && !queue.jobs.every((job) => job.has('Finished')); count++) tick();
  for (const job of queue.jobs) {
    const {
      status,
      arrival: { behavior },
      ownFailures,
    } = job;
    assert.ok(
      isFinished(status) && job.has('Finished'),
      `never ended: ${JSON.stringify([status, job.workload?.status])}`,
    );
    if (status.phase === 'Failed') assert.ok(ownFailures > 4, conditionOf(status, 'Failed')?.message);
    if (behavior === 'fillsDisk') assert.equal(status.phase, 'Failed');
    assert.equal(job.writes.filter((write) => write === 'createWorkload').length, 1);
    job.reconcile();
    assert.deepEqual(job.livePods, []);
  }
  return unrepaired;
}

describe('a busy queue with random arrivals, priorities, node faults, edits and restarts', () => {
  for (const strategy of ['StrictFIFO', 'BestEffortFIFO'] as const) {
    const settings = fc.record({
      strategy: fc.constant(strategy),
      hasTopology: fc.constantFrom(true, true, false),
      nodes: fc.integer({ min: 2, max: 4 }),
      quota: fc.constantFrom(4, 4, 6),
    });
    const property = fc.property(
      settings,
      fc.array(arrival, { minLength: 2, maxLength: 3 }),
      fc.array(event, { minLength: 1, maxLength: 12, size: 'max' }),
      fc.array(fc.boolean(), { maxLength: 3 }),
      (...scenario) => void simulate(...scenario),
    );
    it(`keeps the order, books what runs, ends every job and gives the cause under ${strategy}`, () => {
      fc.assert(property, { numRuns: 10, seed: 1, endOnFailure: true });
    });
    it(`does so after each kind of fault or edit, with a spare node, under ${strategy}`, () => {
      const job: Arrival = { replicas: 2, gpusPerWorker: 2, isUrgent: false, behavior: 'normal', trainingTicks: 6 };
      for (const kind of [...faults, ...edits]) {
        const only = { kind, target: 0, arrival: job, crashes: [] };
        const { phase, failures } = simulate(
          { strategy, hasTopology: true, nodes: 3, quota: 4 },
          [job, job],
          [only],
          [],
        );
        if (kind !== 'suspend' && kind !== 'resize')
          assert.match(phase!, /Running|Succeeded/, `${phase} after ${kind}`);
        if (kind === 'deletedNode') assert.equal(failures?.at(-1)?.reason, 'NodeDeleted');
      }
    });
    it(`does so in 1,000 scenarios under ${strategy} @long`, function () {
      this.timeout(1_800_000);
      fc.assert(property, { numRuns: 1000, endOnFailure: true });
    });
  }
});
