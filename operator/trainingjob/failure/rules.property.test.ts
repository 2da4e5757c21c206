/** The four rules of docs/design/node-failures.md, as invariants under random faults. */
import assert from 'node:assert/strict';
import { boundedWaits, sharedServices } from '@hayate/crds/waiting.ts';
import * as fc from 'fast-check';
import type { Pod } from '../../kube/core.ts';
import { isResizing, isTrue } from '../conditions.ts';
import { isStandby } from '../desired/labels.ts';
import { type Claim, claims, type Forger, farFutureSeconds, forge, forgerSpecs } from '../testing/forgeries.ts';
import { type NodeFault, nodeFaults, type Service, SimulatedNodes } from '../testing/simulated-nodes.ts';

const pair = { replicas: 2, minReplicas: 1 };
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

/** What other tenants do. It all begins once the jobs have their nodes. */
const tenants = fc.record({
  /** More nodes, which look free to the operator, but run pods of other workloads. */
  heldNodes: fc.nat(1),
  /** Pods of other workloads that take any node that is or becomes free. They end when the outages do. */
  waitingPods: fc.constantFrom(0, 0, 1, 4),
  forgery: fc.option(
    fc.record({
      forger: fc.constantFrom(...(Object.keys(forgerSpecs) as Forger[])),
      claim: fc.constantFrom(...(Object.keys(claims) as Claim[])),
      offsetSeconds: fc.constantFrom(0, farFutureSeconds),
    }),
    { nil: undefined, freq: 2 },
  ),
});
type Tenants = typeof tenants extends fc.Arbitrary<infer T> ? T : never;

/** The longest bound of a wait: the default of `limits.startupSeconds`, and a second for the reconcile. */
const maxWaitMs = 901_000;

/** The jobs may use only the pool `spot`. A free node of another pool would be the scheduler's first choice. */
const template = { spec: { nodeSelector: { pool: 'spot' } } };

/** The operator creates only workers and standby pods. They go through the scheduler, and repel no other pod. */
function checkNewPod({ metadata, spec }: Pod): undefined {
  assert.match(metadata.labels?.['app.kubernetes.io/component'] ?? '', /^(worker|standby)$/);
  assert.deepEqual(
    [spec.nodeName, spec.affinity?.podAntiAffinity, spec.tolerations],
    [undefined, undefined, undefined],
  );
}

/** What other tenants may cost the jobs. */
interface Excuses {
  /** Whether a worker may be moved in an outage while another workload waits for its node. Never so for S3. */
  mayLoseNodes: boolean;
  /** The end of the time for which a forged resize is believed. */
  heldBackUntilMs: number;
}

/** Returns a function that checks the rules for the second that has passed since its last call. */
function ruleChecker(
  jobs: readonly SimulatedNodes[],
  faultyNodes: ReadonlySet<string>,
  { mayLoseNodes, heldBackUntilMs }: Excuses,
): () => void {
  /** The nodes that each job had before its current resize. */
  const formerNodes = new Map<SimulatedNodes, string[]>();
  const secondsWithoutStandby = new Map<SimulatedNodes, number>();
  return () => {
    for (const job of jobs) {
      const { waiting, avoidedNodes } = job.status;
      // Rule 1. Each reconcile of a simulated cluster checks that the wait has a name.
      if (boundedWaits.some((each) => each === waiting?.for))
        assert.ok(job.nowMs - Date.parse(waiting!.since) <= maxWaitMs, JSON.stringify(job.status));
      // Rule 3: only a fault of a node costs a node or a worker.
      for (const name of avoidedNodes?.names ?? []) assert.ok(faultyNodes.has(name), `${name} is healthy`);
      if (faultyNodes.size === 0 && !mayLoseNodes) assert.deepEqual(job.status.elastic?.resizes ?? [], []);
      assert.ok(job.pods.list().every(({ spec }) => spec.nodeName !== 'foreign'));
      // Rule 4: until the new pods of a resize have their nodes, no standby pod of another job takes an old one.
      const isPlacing = isResizing(job.status) && (job.status.restarts?.nextTime || waiting?.for === 'Node');
      if (!isPlacing) formerNodes.set(job, job.workerNodes);
      const standby = jobs.flatMap((other) => (other === job ? [] : other.pods.list().filter(isStandby)));
      for (const { spec } of standby) assert.ok(!formerNodes.get(job)?.includes(spec.nodeName!), 'a node was taken');
      // Only a real resize, or a recent forgery, keeps a shrunk job from asking for more nodes.
      const isHeldBack = job.nowMs < heldBackUntilMs || jobs.some(({ status }) => isResizing(status));
      const wantsStandby = job.status.phase === 'Running' && isTrue(job.status, 'ReducedSize') && !isHeldBack;
      const lacksStandby = wantsStandby && !job.pods.list().some(isStandby);
      secondsWithoutStandby.set(job, lacksStandby ? (secondsWithoutStandby.get(job) ?? 0) + 1 : 0);
      assert.ok(secondsWithoutStandby.get(job)! <= 10, 'no standby pod');
    }
  };
}

/** Two jobs of two workers each. The second is elastic, and so is the first unless there are spare nodes. */
function simulate(events: Event[], hasSpares: boolean, strategy: object, others: Tenants): void {
  const spec = { failurePolicy: { maxRestarts: 20, backoff: { maxSeconds: 20 }, ...strategy } };
  const site = new SimulatedNodes(hasSpares ? 7 : 4, { ...(hasSpares ? { replicas: 2 } : pair), template }, spec);
  const jobs = [site, new SimulatedNodes(site, { ...pair, template }, spec)];
  site.addNodeOfOtherPool('foreign');
  if (others.heldNodes > 0) site.addHeldNode('held');
  for (const job of jobs) job.admitPod = checkNewPod;
  const broken = new Map<string, NodeFault>();
  /** The nodes that were ever broken, or on which a worker was killed. */
  const faultyNodes = new Set<string>();
  const { waitingPods, forgery } = others;
  const hasOtherOutage = events.some(({ kind }) => kind !== 'Storage' && sharedServices.some((each) => each === kind));
  const isBelieved = forgery?.forger === 'invalid' && forgery.offsetSeconds === 0;
  const checkRules = ruleChecker(jobs, faultyNodes, {
    mayLoseNodes: waitingPods > 0 && hasOtherOutage,
    heldBackUntilMs: isBelieved ? site.nowMs + 661_000 : 0,
  });
  const advance = (seconds: number, isDone = () => false) => {
    for (let second = 0; second < seconds && !isDone(); second++) {
      site.advance(1);
      checkRules();
    }
  };
  advance(1);
  for (let count = 0; count < waitingPods; count++) site.addForeignPod();
  if (forgery) forge(site, forgery.forger, forgery.claim, forgery.offsetSeconds);
  for (const { delaySeconds, kind, node, restartsOperator } of events) {
    advance(delaySeconds);
    if (restartsOperator) for (const job of jobs) job.restartOperator();
    const service = sharedServices.find((each) => each === kind);
    const fault = nodeFaults.find((each) => each === kind);
    if (kind === 'kill') faultyNodes.add(node);
    if (service !== undefined) site.outages.add(service);
    else if (kind === 'kill') for (const job of jobs) job.kill(node);
    else if (kind === 'heal')
      for (const [name, each] of broken) if (each === 'off' && broken.delete(name)) site.healNode(name);
    if (fault === undefined || broken.has(node) || broken.size === 2) continue;
    broken.set(node, fault);
    faultyNodes.add(node);
    site.breakNode(node, fault);
  }
  const outageSeconds = site.outages.size > 0 || waitingPods > 0 ? 400 : 0;
  advance(outageSeconds);
  site.outages.clear();
  site.removeForeignPods();

  // Rule 2: once the services are back, each job that has a healthy node for its minimum trains.
  const hasHealthyNode = (at: number) => {
    const taken = jobs[1 - at]!.pods.list().map((pod) => pod.spec.nodeName);
    return hasSpares || nodes.some((node) => !broken.has(node) && !taken.includes(node));
  };
  // By then, every fault has had its effect.
  advance(100);
  const steps = jobs.map(({ step }) => step);
  // If two nodes of a job lack S3, S3 itself may be down, so the job waits on them.
  const seemsInOutage = (job: SimulatedNodes) =>
    job.workerNodes.filter((node) => broken.get(node) === 'noStorage').length > 1;
  const isStalled = (job: SimulatedNodes, at: number) =>
    job.step < steps[at]! + 30 && hasHealthyNode(at) && !seemsInOutage(job);
  // An outage has doubled the timeout of a stuck worker, at most to the length of that outage.
  const limitSeconds = [...broken.values()].reduce((sum, fault) => sum + costSeconds(fault, hasSpares), outageSeconds);
  advance(limitSeconds + 60, () => !jobs.some(isStalled));
  for (const [at, job] of jobs.entries()) assert.ok(!isStalled(job, at), `no progress: ${JSON.stringify(job.status)}`);
}

/** The most that a broken node may cost, as the failure model states it. */
function costSeconds(fault: NodeFault, hasSpares: boolean): number {
  const hasNoComparison = fault === 'noRegistry' || fault === 'noHub' || fault === 'noDns';
  const needsTimeout = fault === 'noSandbox' || (!hasSpares && (hasNoComparison || fault === 'noStorage'));
  const storagePatienceSeconds = fault === 'noStorage' && hasSpares ? 300 : 0;
  return 240 + storagePatienceSeconds + (needsTimeout ? maxWaitMs / 1000 : 0);
}

describe('jobs that compete under random faults of nodes and services', () => {
  const strategy = fc.record({ restartStrategy: fc.constantFrom('ReplaceFailed', 'Recreate') });
  const property = fc.property(
    fc.array(event, { minLength: 1, maxLength: 4 }),
    fc.boolean(),
    strategy,
    tenants,
    simulate,
  );

  it('keep them if one job resizes while the other has a pending standby pod', () => {
    const loss = (node: string) => ({ delaySeconds: 90, kind: 'off', node, restartsOperator: false }) as const;
    simulate([loss('n1'), loss('n3')], false, {}, { heldNodes: 0, waitingPods: 0, forgery: undefined });
  });

  it('keep the four rules', () => fc.assert(property, { numRuns: 8, seed: 1, endOnFailure: true }));

  it('keep them in 300 scenarios @long', function () {
    this.timeout(1_800_000);
    fc.assert(property, { numRuns: 300, endOnFailure: true });
  });
});
