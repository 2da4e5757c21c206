import assert from 'node:assert/strict';
import { isStandby } from './desired/labels.ts';
import { sizeFacts } from './elastic/facts.ts';
import { isManaged } from './other-jobs.ts';
import { holdsNodesOf, mayTakeNodeOf } from './placement/competition.ts';
import { farFutureSeconds, forge } from './testing/forgeries.ts';
import { specOf } from './testing/simulated-cluster.ts';
import { SimulatedNodes } from './testing/simulated-nodes.ts';

/** An elastic job that has lost one of its two nodes, and trains on the other. */
function shrunk(spec: object = {}): SimulatedNodes {
  const job = new SimulatedNodes(2, { replicas: 2, minReplicas: 1 }, spec);
  job.advance(50);
  job.breakNode('n1', 'off');
  job.advance(200);
  return job;
}

const queued = { scheduling: { queueName: 'gpus' } };
const hasStandbyPod = (job: SimulatedNodes) => job.pods.list().some(isStandby);

/** Each forgery, and whether the operator believes it at first. */
const forgeries = [
  ['managedElsewhere', 0, false],
  ['invalid', farFutureSeconds, false],
  ['invalid', 0, true],
] as const;

describe('a forged status', () => {
  it('of a resize holds back the standby pods of others for at most 11 minutes', () => {
    for (const [forger, offsetSeconds, isBelieved] of forgeries) {
      const job = shrunk();
      forge(job, forger, 'resizes', offsetSeconds);
      job.advance(20);
      assert.equal(hasStandbyPod(job), !isBelieved, `${forger} ${offsetSeconds}`);
      job.advance(isBelieved ? 650 : 0);
      assert.ok(hasStandbyPod(job));
    }
  });

  it('of a growth keeps other queued jobs from growing for at most 15 minutes', () => {
    for (const [forger, offsetSeconds, isBelieved] of forgeries) {
      const job = shrunk(queued);
      forge(job, forger, 'growsInQueue', offsetSeconds);
      job.healNode('n1');
      job.advance(200);
      assert.equal(job.workerNodes.length, isBelieved ? 1 : 2, `${forger} ${offsetSeconds}`);
      job.advance(isBelieved ? 850 : 0);
      assert.equal(job.workerNodes.length, 2);
    }
  });

  it('of a wait for nodes makes a partly scheduled job yield only around the time that it claims', () => {
    for (const [forger, offsetSeconds, isBelieved] of forgeries) {
      // Only a younger job is a competitor while it is in backoff. Jobs that join a site are younger in that order.
      const job = new SimulatedNodes(new SimulatedNodes(2, { replicas: 1 }, { suspend: true }), { replicas: 3 });
      job.advance(10);
      forge(job, forger, 'waitsForNodes', offsetSeconds);
      job.advance(70);
      const { yields = 0 } = job.status.scheduling ?? {};
      assert.equal(yields > 0, isBelieved, `${forger} ${offsetSeconds}`);
      job.advance(200);
      assert.equal(job.status.scheduling?.yields ?? 0, yields);
    }
  });

  it('of many older jobs that wait to grow delays a growth by at most a minute', () => {
    const job = shrunk(queued);
    job.healNode('n1');
    job.advance(1);
    for (let index = 0; index < 100; index++) {
      const metadata = { name: `older-${index}`, namespace: 'a', uid: `older-${index}` };
      job.jobs.put({ metadata, spec: specOf(), status: { elastic: { nodeCapacity: 1 } } });
    }
    const observed = job.observe()!;
    assert.equal(sizeFacts(observed, observed.job!).olderCompetitors, 12);
  });

  it('with a malformed pod template does not fail the reconcile of another job', () => {
    const job = shrunk();
    const pods = job.pods.list();
    const required = { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms: 3 } };
    for (const spec of [{ containers: 5 }, { tolerations: 'all' }, { affinity: { nodeAffinity: required } }]) {
      const other = { metadata: { name: 'other' }, spec: specOf(), status: { defaults: { template: { spec } } } };
      assert.deepEqual([mayTakeNodeOf(other, pods[0]!), holdsNodesOf(other, pods, job.observe()!)], [false, false]);
    }
  });

  it('is ignored in a job that is being deleted, and in a namespace of another release', () => {
    const metadata = { name: 'other', namespace: 'theirs' };
    assert.ok(isManaged({ metadata }));
    assert.ok(!isManaged({ metadata: { ...metadata, deletionTimestamp: '2026-01-01T00:00:00Z' } }));
    assert.ok(!isManaged({ metadata }, (namespace) => namespace === 'theirs'));
  });
});
