import assert from 'node:assert/strict';
import { runningWorld, SimulatedWorld, specOf } from './testing/simulated-world.ts';

const second = 1000;

describe('planJob: suspend', () => {
  it('makes no pod for a job created suspended, and starts attempt 1 on resume', () => {
    const world = new SimulatedWorld(specOf({ suspend: true }));
    world.reconcile();
    assert.equal(world.status.phase, 'Suspended');
    assert.deepEqual(world.podNames, []);
    world.edit({ suspend: false });
    world.reconcile();
    assert.equal(world.status.attempt, 1);
    assert.equal(world.condition('Suspended'), 'False Resumed');
    assert.equal(world.podNames.length, 2);
  });

  it('finishes the teardown before it starts again, even when resumed at once, and counts nothing', () => {
    const world = runningWorld();
    world.edit({ suspend: true });
    world.pass();
    world.edit({ suspend: false });
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a1', 'vgg-w1-a1'], 'still terminating');
    world.end('vgg-w0-a1', 143);
    world.remove('vgg-w0-a1');
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w1-a1']);
    world.remove('vgg-w1-a1');
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
    assert.equal(world.status.restarts?.counted, 0);
  });

  it('scales while suspended', () => {
    const world = runningWorld();
    world.edit({ suspend: true });
    world.reconcile();
    for (const name of world.podNames) world.remove(name);
    world.edit({ workers: { replicas: 3 } });
    world.reconcile();
    assert.equal(world.status.workers?.summary, '0/3');
    world.edit({ suspend: false });
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a2', 'vgg-w1-a2', 'vgg-w2-a2']);
  });

  it('starts the group anew, uncounted, if replicas change although it runs', () => {
    const world = runningWorld();
    world.edit({ workers: { replicas: 3 } });
    world.reconcile();
    for (const name of world.podNames) world.remove(name);
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a2', 'vgg-w1-a2', 'vgg-w2-a2']);
    assert.equal(world.status.restarts?.counted, 0);
  });

  it('drops a waiting restart without spending another one', () => {
    const world = runningWorld();
    for (const name of world.podNames) world.end(name, 137);
    world.reconcile();
    world.edit({ suspend: true });
    world.reconcile();
    world.edit({ suspend: false });
    world.reconcile();
    assert.deepEqual(world.status.restarts, { counted: 1 });
    assert.equal(world.status.attempt, 2);
  });
});

describe('planJob: cleanup', () => {
  const finishedWorld = (cleanup: object) => {
    const world = runningWorld({ cleanup, failurePolicy: { maxRestarts: 0 } });
    world.end('vgg-w0-a1', 3);
    world.reconcile();
    assert.equal(world.status.phase, 'Failed');
    return world;
  };
  const deletions = (world: SimulatedWorld) => world.writes.filter((write) => write.startsWith('deletePod'));

  it('deletes what still runs, by default', () => {
    assert.deepEqual(deletions(finishedWorld({ pods: 'Running' })), ['deletePod vgg-w1-a1']);
  });

  it('keeps every pod when asked to', () => {
    assert.deepEqual(deletions(finishedWorld({ pods: 'None' })), []);
  });

  it('deletes every pod when asked to', () => {
    assert.deepEqual(deletions(finishedWorld({ pods: 'All' })), ['deletePod vgg-w0-a1', 'deletePod vgg-w1-a1']);
  });

  it('counts as ready only pods that are there, and remembers how many failed', () => {
    const world = runningWorld({ failurePolicy: { maxRestarts: 0 } });
    world.remove('vgg-w1-a1');
    world.reconcile();
    assert.equal(world.status.phase, 'Failed');
    for (const name of world.podNames) world.remove(name);
    world.reconcile();
    assert.equal(world.status.workers?.summary, '0/2');
  });

  it('deletes the job itself when its time to live is over, also when nobody looked at that moment', () => {
    const world = finishedWorld({ pods: 'None', ttlSecondsAfterFinished: 60 });
    assert.equal(world.plan()?.requeueAfterMs, 60 * second);
    world.nowMs += 3600 * second;
    world.reconcile();
    assert.equal(world.job, undefined);
  });
});

describe('planJob: progress', () => {
  const report = (step: number, attempt = 1) => ({
    job: { uid: 'job-1', attempt },
    step,
    totalSteps: 3,
    loss: 1.23456789,
    engine: 'wasm',
    memory: { predictedBytes: 123_456_789, measuredBytes: 123_456_789 },
    checkpoint: { step: 1, time: '2026-01-01T00:00:00Z' },
  });

  it('asks rank 0 of the running attempt', () => {
    const world = runningWorld();
    assert.deepEqual(world.plan()?.reportSource, { uid: 'job-1', attempt: 1, address: '127.0.0.9', port: 9464 });
  });

  it('writes a report at most every 15 s, and the last one at the end at once', () => {
    const world = runningWorld();
    world.report = report(1);
    world.reconcile();
    assert.equal(world.status.progress?.loss, '1.23457');
    assert.equal(world.status.progress?.memory?.predicted, '123456789');
    assert.equal(world.status.checkpoint?.step, 1);
    world.report = report(2);
    world.nowMs += 14 * second;
    assert.equal(world.pass(), 0);
    world.nowMs += second;
    world.reconcile();
    assert.equal(world.status.progress?.step, 2);
    world.report = { ...report(2), loss: 0.5 };
    for (const name of world.podNames) world.end(name, 0);
    world.reconcile();
    assert.equal(world.status.progress?.loss, '0.5');
    assert.equal(world.status.progress?.step, 3, 'a job that succeeded has done all its steps');
  });

  it('says how far a suspended or failed job came, as its workers said it at their end', () => {
    for (const stop of [
      (world: SimulatedWorld) => world.edit({ suspend: true }),
      (world: SimulatedWorld) => world.end('vgg-w1-a1', 3),
    ]) {
      const world = runningWorld();
      world.report = report(1);
      world.reconcile();
      stop(world);
      world.reconcile();
      world.report = { ...report(2), weightsDigest: 'd', checkpoint: { step: 2, time: '2026-01-01T00:00:01Z' } };
      world.remove('vgg-w0-a1');
      world.reconcile();
      const { progress, checkpoint } = world.status;
      assert.deepEqual([progress?.step, progress?.weightsDigest, checkpoint?.step], [2, 'd', 2]);
    }
  });

  it('goes on writing reports when the clock has been set back', () => {
    const world = runningWorld();
    world.report = report(1);
    world.reconcile();
    world.nowMs -= 3600 * second;
    world.report = report(2);
    world.reconcile();
    assert.equal(world.status.progress?.step, 2);
  });

  it('does not write the same report twice', () => {
    const world = runningWorld();
    world.report = { ...report(1), validation: { step: 1, metrics: { loss: 0.5, accuracy: 0.75 } } };
    world.reconcile();
    // An API server sorts the keys.
    const { validation } = world.status.progress ?? {};
    assert.deepEqual(validation?.metrics, { loss: '0.5', accuracy: '0.75' });
    if (validation !== undefined) validation.metrics = { accuracy: '0.75', loss: '0.5' };
    world.nowMs += 60 * second;
    assert.equal(world.pass(), 0);
  });

  it('says which step was the last of a training that has stopped early, and why', () => {
    const world = runningWorld();
    world.report = { ...report(2), stoppedEarly: 'it learnt nothing more' };
    for (const name of world.podNames) world.end(name, 0);
    world.reconcile();
    assert.equal(world.status.progress?.step, 2);
    const succeeded = world.status.conditions?.find(({ type }) => type === 'Succeeded');
    assert.equal(succeeded?.message, 'all 2 workers stopped early, after 2 of 3 steps: it learnt nothing more');
  });

  it('warns of initial weights that hardly fit the model, also after a restart that does not read them again', () => {
    const world = runningWorld();
    const sentences = ['only 1 of the 4 weights of the model come from a.safetensors', 'start anew: dense/kernel'];
    world.report = { ...report(1), initialWeights: [`WARNING: ${sentences[0]}`, `${sentences[1]}`] };
    world.reconcile();
    world.end('vgg-w0-a1', 137);
    world.report = report(2);
    world.reconcile();
    const found = world.status.conditions?.find(({ type }) => type === 'InitialWeightsFit');
    assert.equal(found?.status, 'False');
    assert.equal(found?.message, sentences.join('; '));
    assert.deepEqual(world.events, ['Started', 'Running', 'FewInitialWeights', 'Restarting']);
  });

  it('says that initial weights fit, without an event', () => {
    const world = runningWorld();
    world.report = { ...report(1), initialWeights: ['all 4 weights of the model come from a.safetensors'] };
    world.reconcile();
    assert.equal(world.condition('InitialWeightsFit'), 'True Loaded');
    assert.deepEqual(world.events, ['Started', 'Running']);
  });

  it('ignores the report of another attempt', () => {
    const world = runningWorld();
    world.report = report(2, 7);
    assert.equal(world.pass(), 0);
    assert.equal(world.status.progress, undefined);
  });
});
