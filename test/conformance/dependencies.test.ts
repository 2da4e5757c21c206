import assert from 'node:assert/strict';
import { manifest, Rig } from './rig.ts';

const stage = (name: string, dependencies: string[], spec: object = {}) =>
  manifest(name, { workers: { replicas: 1 }, dependsOn: dependencies.map((each) => ({ name: each })), ...spec });
const deletedAtOnce = { cleanup: { ttlSecondsAfterFinished: 0 } };

describe('dependsOn on the embedded API', () => {
  let rig: Rig;
  const untilReason = (name: string, reason: string) =>
    rig.until(`${name} reports ${reason}`, () => rig.condition(name, 'DependenciesMet')?.endsWith(reason) === true);

  beforeEach(async () => {
    rig = await Rig.start();
    await rig.startOperator();
  });

  afterEach(() => rig.close());

  it('starts a job whose dependency is applied later, ends while the operator is down, and has no TTL left', async () => {
    await rig.apply(stage('second', ['first']));
    await untilReason('second', 'DependencyNotFound');
    await rig.apply(stage('first', [], deletedAtOnce));
    await untilReason('second', 'DependencyPending');
    await rig.runAll('first', 'first-w0-a1');
    await rig.stopOperator();
    await rig.end('first-w0-a1', 0);
    await rig.startOperator();
    await rig.untilPhase('second', 'Starting');
    await rig.until('the deletion of first', () => rig.status('first') === undefined);
  });

  it('fails a chain of three jobs, and deletes each only after the next has failed', async () => {
    const failurePolicy = { maxRestarts: 0 };
    await rig.apply(stage('third', ['second']));
    await rig.apply(stage('second', ['first'], deletedAtOnce));
    await rig.apply(stage('first', [], { ...deletedAtOnce, failurePolicy }));
    await rig.runAll('first', 'first-w0-a1');
    await rig.end('first-w0-a1', 1);
    await rig.untilPhase('third', 'Failed');
    assert.equal(rig.condition('third', 'Failed'), 'True DependencyFailed');
    await rig.until('the deletions', () => (rig.status('first') ?? rig.status('second')) === undefined);
  });

  it('reports a cycle on each of its jobs, which start once it is broken', async () => {
    await rig.apply(stage('a', ['b']));
    await rig.apply(stage('b', ['c']));
    await untilReason('a', 'DependencyPending');
    await rig.apply(stage('c', ['a']));
    for (const name of ['a', 'b', 'c']) await untilReason(name, 'DependencyCycle');
    await rig.deleteJob('c');
    await untilReason('a', 'DependencyPending');
    await rig.apply(stage('c', []));
    await rig.runAll('c', 'c-w0-a1');
    await rig.end('c-w0-a1', 0);
    await rig.untilPhase('b', 'Starting');
    assert.equal(rig.status('a')?.phase, 'Waiting');
  });

  it("accepts JobSet's status Complete, and refuses Ready and any change", async () => {
    const withStatus = (status: string) =>
      manifest('second', { suspend: true, dependsOn: [{ name: 'first', status }] });
    await assert.rejects(rig.apply(withStatus('Ready')), /supported values: "Complete"/);
    await rig.apply(withStatus('Complete'));
    await rig.edit('second', { dependsOn: [{ name: 'first' }] });
    for (const dependsOn of [null, [{ name: 'other' }]])
      await assert.rejects(rig.edit('second', { dependsOn }), /dependsOn is immutable/);
  });
});
