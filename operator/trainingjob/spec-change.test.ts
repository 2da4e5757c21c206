import assert from 'node:assert/strict';
import { runningWorld, specOf } from './testing/simulated-world.ts';

describe('a changed spec', () => {
  it('does not start a finished job again, which an event says once', () => {
    const world = runningWorld();
    for (const name of world.podNames) world.end(name, 0);
    world.reconcile();
    assert.equal(world.status.phase, 'Succeeded');
    world.edit(specOf({ training: { program: { builtin: 'mnist' }, globalBatchSize: 12, steps: 9 } }));
    world.reconcile();
    world.reconcile();
    assert.equal(world.status.phase, 'Succeeded');
    assert.deepEqual(world.events.slice(-2), ['Succeeded', 'AlreadyFinished']);
  });

  it('waits for the next start of the workers where they were told the old one', () => {
    const world = runningWorld();
    world.edit(specOf({ limits: { startupSeconds: 5 }, checkpoint: { everySteps: 7 } }));
    world.reconcile();
    world.reconcile();
    assert.equal(world.status.phase, 'Running');
    assert.deepEqual(world.events.slice(-2), ['Running', 'ChangeWaits']);
  });

  it('needs no word where it holds at once', () => {
    const world = runningWorld();
    world.edit(specOf({ failurePolicy: { maxRestarts: 1 }, cleanup: { ttlSecondsAfterFinished: 60 } }));
    world.reconcile();
    assert.equal(world.events.at(-1), 'Running');
  });
});
