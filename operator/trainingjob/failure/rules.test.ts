/** The four rules of docs/design/operator-and-recovery.md, by example and as invariants under random faults. */
import assert from 'node:assert/strict';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { boundedWaits, sharedServices } from '@hayate/crds/waiting.ts';
import * as fc from 'fast-check';
import type { Pod } from '../../kube/core.ts';
import { ApiError } from '../../kube/errors.ts';
import { isProbe, isReservation } from '../desired/labels.ts';
import { completeRestart, runningCluster } from '../testing/simulated-cluster.ts';
import { type NodeFault, nodeFaults, repels, type Service, SimulatedNodes } from '../testing/simulated-nodes.ts';

const fixed = { replicas: 3 };
const elastic = { replicas: 3, minReplicas: 1 };
const pair = { replicas: 2, minReplicas: 1 };
const queued = { scheduling: { queueName: 'gpus' } };

/** Worker i is on node ni. */
function training(nodes: number | SimulatedNodes, workers: object, spec?: object): SimulatedNodes {
  const cluster = new SimulatedNodes(nodes, workers, spec);
  cluster.advance(50);
  assert.equal(cluster.status.phase, 'Running');
  return cluster;
}

function assertRecovers(cluster: SimulatedNodes, limitSeconds: number): void {
  const seconds = cluster.downtimeSeconds(limitSeconds + 100);
  assert.ok(seconds <= limitSeconds, `${seconds} s without progress: ${JSON.stringify(cluster.status)}`);
}

const sizesOf = ({ status }: SimulatedNodes) => (status.elastic?.resizes ?? []).map(({ to }) => to).reverse();

describe('every wait has a name and a bound', () => {
  it('in a start, a restart and a suspension', () => {
    const cluster = new SimulatedNodes(3, fixed);
    const waits: (string | undefined)[] = [];
    const watch = (seconds: number) => {
      for (let second = 0; second < seconds; second++) {
        cluster.advance(1);
        if (cluster.status.waiting?.for !== waits.at(-1)) waits.push(cluster.status.waiting?.for);
      }
    };
    watch(50);
    cluster.breakNode('n1', 'deleted');
    watch(10);
    const { since } = cluster.status.waiting!;
    watch(100);
    assert.partialDeepStrictEqual(cluster.status.waiting, { for: 'Node', since });
    assert.match(cluster.status.waiting!.message, /Insufficient nvidia.com\/gpu; node n1 was deleted/);
    cluster.edit({ suspend: true });
    watch(10);
    assert.deepEqual(waits, ['Node', 'Pod', 'Workers', undefined, 'Node', 'User']);
  });

  it('for a job that is applied again while its pod is on a dead node', () => {
    const cluster = training(4, elastic);
    cluster.breakNode('n1', 'off');
    cluster.advance(15);
    cluster.applyAgain();
    assertRecovers(cluster, 5);
    cluster.advance(400);
    assert.ok(!cluster.podNames.includes('vgg-w1-a1'), 'the old pod would keep its volumes');
  });

  it('for a job that resumes from a deleted one, whose rank 0 still saves', () => {
    const cluster = training(6, fixed, { checkpoint: { directory: 's3://models/vgg', resumeFrom: 'vgg' } });
    cluster.breakNode('n0', 'apiCut');
    cluster.applyAgain();
    cluster.advance(29);
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Pending', waiting: { for: 'Pod' } });
    // `kubectl get -o wide` and `hayate submit` show this condition.
    assert.equal(cluster.condition('Running'), 'False PodTerminating');
    cluster.advance(3);
    assert.equal(cluster.status.phase, 'Starting');
  });

  for (const [service, error] of [
    ['Storage', /ETIMEDOUT/],
    ['DNS', /EAI_AGAIN/],
    ['DataSource', /the Hub is down/],
  ] as const) {
    it(`for ${service} that has never answered the job, since its address may be misspelled`, () => {
      const spec = { failurePolicy: { maxRestarts: 1 }, limits: { startupSeconds: 100 } };
      const cluster = new SimulatedNodes(3, fixed, spec);
      cluster.outages.add(service);
      cluster.advance(300);
      assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
      assert.match(cluster.status.failures![0]!.message, error);
    });
  }

  it('for workers that give up on a rank 0 whose storage has never answered', () => {
    const cluster = new SimulatedNodes(3, fixed, { failurePolicy: { maxRestarts: 0 } });
    cluster.outages.add('Storage');
    cluster.advance(50);
    for (const name of cluster.podNames) cluster.terminate(name, exitCodes.peerLost);
    cluster.reconcile();
    assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
    assert.match(cluster.status.failures![0]!.message, /ETIMEDOUT/);
  });
});

describe('a node that cannot run a worker', () => {
  for (const fault of ['runtimeDead', 'diskFull', 'noRegistry'] as const) {
    it(`is left after ${fault} as soon as one that is off, for a spare or a smaller size`, () => {
      for (const [nodes, workers, limitSeconds] of [
        [4, fixed, 60],
        [3, elastic, 75],
      ] as const) {
        const cluster = new SimulatedNodes(nodes, workers);
        cluster.breakNode('n1', fault);
        assertRecovers(cluster, limitSeconds);
        assert.deepEqual([cluster.workerNodes.includes('n1'), cluster.status.restarts?.counted], [false, 0]);
      }
    });
  }

  it('keeps a worker that still trains, even after its eviction', () => {
    const cluster = training(4, elastic);
    cluster.breakNode('n1', 'runtimeDead');
    const { step } = cluster;
    cluster.advance(500);
    assert.deepEqual([cluster.step - step, cluster.status.attempt], [500, 1]);
    assert.match(JSON.stringify(cluster.status.conditions), /node n1 is not ready \(container runtime is down\)/);
  });

  for (const [fault, limitSeconds] of [
    ['noRegistry', 30],
    ['noSandbox', 75],
    ['noHub', 120],
  ] as const) {
    it(`is left after ${fault} by a replacement, for a spare, and the survivors stay`, () => {
      const cluster = training(4, fixed);
      cluster.breakNode('n1', fault);
      cluster.kill('n1');
      assertRecovers(cluster, limitSeconds);
      assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a3', 'vgg-w2-a1']);
      assert.deepEqual([cluster.workerNodes, cluster.status.restarts?.counted], [['n0', 'n2', 'n3'], 1]);
    });

    it(`is left after ${fault} by a replacement that has no other node to try, for a smaller size`, () => {
      const cluster = training(3, elastic);
      cluster.breakNode('n1', fault);
      cluster.kill('n1');
      assertRecovers(cluster, limitSeconds + 30);
      assert.deepEqual([cluster.workerNodes, cluster.status.avoidedNodes?.names], [['n0', 'n2'], ['n1']]);
      assert.match(cluster.status.failures![0]!.message, /the same works on node n0$/);
      assert.deepEqual(cluster.pods.list().filter(isProbe), []);
    });
  }

  it('is left if only its rank 0 cannot reach the storage', () => {
    const cluster = training(4, fixed);
    cluster.breakNode('n0', 'noStorage');
    cluster.advance(100);
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', avoidedNodes: { names: ['n0'] } });
  });

  for (const fault of ['noRegistry', 'noStorage', 'noSandbox', 'noHub'] as const) {
    it(`is left after ${fault} by a job that has only this node`, () => {
      const cluster = training(2, { replicas: 1 });
      cluster.breakNode('n0', fault);
      cluster.kill('n0');
      assertRecovers(cluster, 100);
      assert.deepEqual([cluster.workerNodes, cluster.status.restarts?.counted], [['n1'], 1]);
    });

    it(`is left after ${fault} by a new job whose other node has the same fault`, () => {
      const cluster = new SimulatedNodes(4, { replicas: 2 });
      for (const node of ['n0', 'n1']) cluster.breakNode(node, fault);
      assertRecovers(cluster, 300);
      // Only rank 0 needs the storage.
      assert.ok(!cluster.workerNodes.includes('n0'));
    });
  }

  it('is left if all nodes of the job have lost the pod network', () => {
    const cluster = training(4, { replicas: 2 });
    for (const node of ['n0', 'n1']) cluster.breakNode(node, 'podsCut');
    cluster.advance(100);
    assert.match(cluster.status.failures![0]!.message, /no worker answers the operator/);
    assert.equal(cluster.status.failures![0]!.node, undefined);
    assertRecovers(cluster, 300);
    assert.deepEqual(cluster.workerNodes, ['n2', 'n3']);
  });

  it('is left after one startup timeout if no node of a new job has a pod network', () => {
    const cluster = new SimulatedNodes(4, { replicas: 2 }, { limits: { startupSeconds: 100 } });
    for (const node of ['n0', 'n1']) cluster.breakNode(node, 'podsCut');
    assertRecovers(cluster, 400);
    assert.deepEqual(cluster.workerNodes, ['n2', 'n3']);
  });

  it('is left without blame if the namespace refuses probes, and the job says so', () => {
    const cluster = training(4, fixed);
    cluster.admitPod = (pod) => (isProbe(pod) ? new ApiError(403, 'Forbidden', 'minimum cpu is 100m') : undefined);
    cluster.breakNode('n1', 'noRegistry');
    cluster.kill('n1');
    assertRecovers(cluster, 90);
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a3', 'vgg-w2-a1']);
    assert.deepEqual([cluster.status.avoidedNodes, cluster.status.restarts?.counted], [undefined, 1]);
    assert.ok(cluster.events.includes('ProbeRefused'));
  });

  it('is left if a new group starts, and only this node has no DNS', () => {
    const cluster = new SimulatedNodes(4, fixed);
    cluster.breakNode('n1', 'noDns');
    assertRecovers(cluster, 75);
    assert.deepEqual(cluster.status.avoidedNodes?.names, ['n1']);
  });

  it('is left if it cannot write its shards, also if someone has cordoned it', () => {
    const cluster = training(4, fixed);
    cluster.isSharded = true;
    cluster.breakNode('n2', 'noStorage');
    cluster.cordon('n2');
    cluster.advance(100);
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', avoidedNodes: { names: ['n2'] } });
  });

  it("keeps a job's only worker for limits.startupSeconds while it trains without storage", () => {
    const cluster = training(2, { replicas: 1 });
    cluster.breakNode('n0', 'noStorage');
    cluster.advance(900);
    assert.equal(cluster.status.attempt, 1);
    cluster.advance(100);
    assert.deepEqual([cluster.workerNodes, cluster.status.phase], [['n1'], 'Running']);
  });

  it('is not mistaken for a node whose worker waits for a volume', () => {
    const cluster = new SimulatedNodes(4, fixed);
    cluster.hasVolumes = false;
    cluster.advance(600);
    cluster.hasVolumes = true;
    assertRecovers(cluster, 5);
    assert.deepEqual([cluster.status.attempt, cluster.status.failures], [1, undefined]);
  });

  it('is not left again and again if the job fits nowhere else', () => {
    const cluster = new SimulatedNodes(3, fixed);
    cluster.breakNode('n1', 'noRegistry');
    cluster.advance(600);
    assert.ok(cluster.status.attempt! <= 3);
    assert.match(cluster.status.waiting!.message, /ImagePullBackOff/);
  });
});

describe('an outage of a shared service', () => {
  for (const service of sharedServices) {
    it(`of ${service} is named, and costs neither a node, a survivor nor a restart`, () => {
      // Only a new group uses DNS.
      const restartStrategy = service === 'DNS' ? 'Recreate' : 'ReplaceFailed';
      const cluster = training(3, elastic, { failurePolicy: { restartStrategy, maxRestarts: 1 } });
      cluster.outages.add(service);
      cluster.kill('n0');
      const waits = new Set<string | undefined>();
      for (let second = 0; second < 1200; second++) {
        cluster.advance(1);
        waits.add(cluster.status.waiting?.for);
      }
      assert.ok(waits.has(service), [...waits].join());
      cluster.outages.clear();
      assertRecovers(cluster, 15);
      const { avoidedNodes, restarts } = cluster.status;
      assert.deepEqual([avoidedNodes, sizesOf(cluster), restarts?.counted], [undefined, [], 1]);
      assert.equal(cluster.podNames.includes('vgg-w2-a1'), service !== 'DNS');
    });
  }
});

describe('an outage of the registry', () => {
  it('does not replace a worker that has no other node to go to', () => {
    const cluster = training(1, { replicas: 1 });
    cluster.outages.add('Registry');
    cluster.kill('n0');
    cluster.advance(600);
    assert.partialDeepStrictEqual(cluster.status, { attempt: 2, waiting: { for: 'Registry' } });
  });

  it('does not fail a job that was running, even if the operator has not read any of its steps', () => {
    const cluster = runningCluster();
    cluster.terminate('vgg-w1-a1', 137);
    completeRestart(cluster);
    const state = { waiting: { reason: 'ErrImagePull' } };
    cluster.change('vgg-w1-a2', { containerStatuses: [{ name: 'worker', state }] });
    cluster.reconcile();
    assert.deepEqual([cluster.status.progress, cluster.status.waiting?.for], [undefined, 'Registry']);
  });
});

describe('jobs that compete', () => {
  for (const [title, spec] of Object.entries({ 'without Kueue': {}, 'in Kueue': queued })) {
    it(`keep their nodes ${title}, and one of them grows onto a node that returns`, () => {
      const first = training(4, pair, spec);
      const jobs = [first, training(first, pair, spec)];
      for (const node of ['n1', 'n3']) first.breakNode(node, 'off');
      first.advance(200);
      assert.deepEqual(
        jobs.map((job) => job.workerNodes),
        [['n0'], ['n2']],
      );
      const steps = jobs.map(({ step }) => step);
      first.healNode('n1');
      first.advance(600);
      const outcomes = jobs.map(
        (job, at) => `${sizesOf(job).join()} ${job.step === steps[at]! + 600 ? 'kept training' : 'paused'}`,
      );
      assert.deepEqual(outcomes.sort(), ['1 kept training', '1,2 paused']);
      assert.ok(jobs.every((job) => job.status.phase === 'Running' && !job.pods.list().some(isReservation)));
    });
  }

  it('do not swap their nodes if they grow at the same moment', () => {
    const first = training(4, pair);
    const jobs = [first, training(first, pair)];
    for (const node of ['n1', 'n2']) first.breakNode(node, 'off');
    first.advance(200);
    for (const node of ['n1', 'n2']) first.healNode(node);
    const successors = new Map<string, Pod>();
    const reservations = new Map<string, Pod>();
    for (let second = 0; second < 200; second++) {
      first.advance(1);
      for (const pod of jobs[0]!.pods.list().filter(isReservation)) reservations.set(pod.metadata.name, pod);
      for (const pod of jobs[1]!.pods.list()) successors.set(pod.metadata.name, pod);
    }
    assert.deepEqual(jobs.map(sizesOf), [
      [1, 2],
      [1, 2],
    ]);
    assert.equal(reservations.size, 2);
    for (const reservation of reservations.values())
      for (const pod of successors.values()) assert.ok(repels(reservation, pod), pod.metadata.name);
  });

  it('keep no DaemonSet from a reserved node', () => {
    const job = training(3, elastic);
    job.breakNode('n0', 'off');
    const reservation = () => job.pods.list().find(isReservation);
    for (let second = 0; second < 100 && reservation() === undefined; second++) job.advance(1);
    const repelsPodWith = (labels: Record<string, string>) =>
      repels(reservation()!, { metadata: { name: 'other', labels }, spec: { containers: [] } });
    assert.deepEqual([repelsPodWith({}), repelsPodWith({ 'pod-template-generation': '1' })], [true, false]);
  });

  it('do not grow during an outage of the storage', () => {
    const job = training(2, pair);
    job.breakNode('n1', 'off');
    job.advance(200);
    job.outages.add('Storage');
    job.healNode('n1');
    job.advance(400);
    assert.deepEqual([sizesOf(job), job.status.phase], [[1], 'Running']);
  });

  it('do not get the nodes of a job that shrinks or grows, although their pods are pending', () => {
    const job = training(3, elastic);
    job.breakNode('n0', 'off');
    job.advance(45);
    const rival = new SimulatedNodes(job, { replicas: 1 });
    job.advance(100);
    assert.deepEqual([job.workerNodes, rival.workerNodes], [['n1', 'n2'], []]);
    // The standby pod must be the first in line for the node.
    rival.edit({ suspend: true });
    job.advance(5);
    rival.edit({ suspend: false });
    job.healNode('n0');
    job.advance(200);
    assert.deepEqual([job.workerNodes, rival.workerNodes], [['n0', 'n1', 'n2'], []]);
  });
});

const nodes = ['n0', 'n1', 'n2', 'n3'];
const event = fc.record({
  delaySeconds: fc.nat(90),
  kind: fc.constantFrom<NodeFault | Service | 'kill' | 'heal'>(
    ...nodeFaults,
    ...sharedServices,
    'kill',
    'heal',
    'heal',
  ),
  node: fc.constantFrom(...nodes),
  restartsOperator: fc.boolean(),
});
type Event = typeof event extends fc.Arbitrary<infer T> ? T : never;

/** The longest bound of a wait: the default of `limits.startupSeconds`, and a second for the reconcile. */
const maxWaitMs = 901_000;

/** Two jobs of two workers each. The second is elastic, and so is the first unless there are spare nodes. */
function simulate(events: Event[], isElastic: boolean, spec: object): 'quickly' | 'late' {
  const failurePolicy = { maxRestarts: 20, backoff: { maxSeconds: 20 }, ...spec };
  const site = new SimulatedNodes(isElastic ? 4 : 7, isElastic ? pair : { replicas: 2 }, { failurePolicy });
  const jobs = [site, new SimulatedNodes(site, pair, { failurePolicy })];
  const broken = new Map<string, NodeFault>();
  const everBroken = new Set<string>();
  const killedOn = new Set<string>();
  const beforeGrowth = new Map<SimulatedNodes, string[]>();
  const advance = (seconds: number) => {
    for (let second = 0; second < seconds; second++) {
      const before = jobs.map((job) => ({ size: job.status.elastic?.replicas, nodes: job.workerNodes }));
      site.advance(1);
      for (const [at, job] of jobs.entries()) {
        const { waiting, avoidedNodes, elastic: size, phase } = job.status;
        // Rule 1. Each reconcile of a simulated cluster checks that the wait has a name.
        if (boundedWaits.some((each) => each === waiting?.for))
          assert.ok(job.nowMs - Date.parse(waiting!.since) <= maxWaitMs);
        // Rule 3: only a fault of a node costs a node or a worker.
        for (const name of avoidedNodes?.names ?? [])
          assert.ok(everBroken.has(name) || killedOn.has(name), `${name} is healthy`);
        if (everBroken.size + killedOn.size === 0) assert.deepEqual(sizesOf(job), []);
        // Rule 4: a job that grows is back on its healthy nodes once its new pods have been tried.
        if ((size?.replicas ?? 0) > (before[at]!.size ?? Infinity)) beforeGrowth.set(job, before[at]!.nodes);
        if (phase !== 'Running' && waiting?.for !== 'Workers') continue;
        const former = beforeGrowth.get(job) ?? [];
        for (const node of former)
          assert.ok(job.workerNodes.includes(node) || broken.has(node), `${node} was given up`);
        beforeGrowth.delete(job);
      }
    }
  };
  for (const { delaySeconds, kind, node, restartsOperator } of events) {
    advance(delaySeconds);
    if (restartsOperator) for (const job of jobs) job.restartOperator();
    const service = sharedServices.find((each) => each === kind);
    const fault = nodeFaults.find((each) => each === kind);
    // Another fault may free the nodes of a job that has just grown.
    beforeGrowth.clear();
    if (kind === 'kill') killedOn.add(node);
    if (service !== undefined) site.outages.add(service);
    else if (kind === 'kill') for (const job of jobs) job.kill(node);
    else if (kind === 'heal')
      for (const [name, each] of broken) if (each === 'off' && broken.delete(name)) site.healNode(name);
    if (fault === undefined || broken.has(node) || broken.size === 2) continue;
    broken.set(node, fault);
    everBroken.add(node);
    site.breakNode(node, fault);
  }
  advance(site.outages.size > 0 ? 400 : 0);
  site.outages.clear();

  // Rule 2: once the services are back, each job that has a healthy node for its minimum trains.
  advance(100 + 200 * everBroken.size);
  const steps = jobs.map(({ step }) => step);
  advance(100);
  const isStalled = (job: SimulatedNodes, at: number) => {
    const taken = jobs[1 - at]!.pods.list().map(({ spec }) => spec.nodeName);
    const usable = isElastic ? nodes.filter((node) => !broken.has(node) && !taken.includes(node)).length : Infinity;
    return job.step === steps[at] && usable > 0;
  };
  if (!jobs.some(isStalled)) return 'quickly';
  advance((2 * maxWaitMs) / 1000 + 200);
  for (const [at, job] of jobs.entries()) assert.ok(!isStalled(job, at), `no progress: ${JSON.stringify(job.status)}`);
  return 'late';
}

describe('jobs that compete under random faults of nodes and services', () => {
  /** Returns the scenarios in which a job recovered only after a startup timeout. */
  function slowRecoveries(parameters: { numRuns: number; seed?: number }): string[] {
    const strategy = fc.record({ restartStrategy: fc.constantFrom('ReplaceFailed', 'Recreate') });
    const events = fc.array(event, { minLength: 1, maxLength: 4 });
    const slow: string[] = [];
    const property = fc.property(events, fc.boolean(), strategy, (...scenario) => {
      if (simulate(...scenario) === 'late') slow.push(JSON.stringify(scenario));
    });
    fc.assert(property, { ...parameters, endOnFailure: true });
    return slow;
  }

  it('keep the four rules', () => assert.deepEqual(slowRecoveries({ numRuns: 5, seed: 1 }), []));

  it('keep them in 300 scenarios @long', function () {
    this.timeout(1_800_000);
    // With three overlapping faults, about 1 in 1,000 scenarios runs into a startup timeout before it recovers.
    const slow = slowRecoveries({ numRuns: 300 });
    assert.ok(slow.length <= 3, slow.join('\n'));
  });
});
