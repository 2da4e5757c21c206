import assert from 'node:assert/strict';
import { buildTraining } from '../compile/build.ts';
import { initialState } from '../compile/testing/initial-state.ts';
import { openEngine } from '../engine/open.ts';
import type { TrainingEvent } from './messages.ts';
import { SnapshotLock } from './snapshot-lock.ts';
import { everything } from './testing/small-programs.ts';
import { bits, postedOf, trainSingleRank } from './testing/train-single-rank.ts';

describe('snapshots in the state buffer', () => {
  const program = { ...everything, validation: { ...everything.validation!, everySteps: 6 } };
  const build = async () =>
    await buildTraining({
      program,
      parameters: {},
      batchSize: 8,
      seed: 7,
      recycling: true,
      engine: await openEngine('wasm'),
    });

  it('make up for a skipped checkpoint as soon as the writer is idle', async () => {
    const snapshotLock = new SnapshotLock();
    const written: unknown[] = [];
    const post = (event: TrainingEvent) => {
      if (event.kind === 'step' && event.step === 7) snapshotLock.acquire();
      if (event.kind === 'step' && event.step === 9) snapshotLock.release();
      if (event.kind === 'snapshot') written.push(bits(event.state));
    };
    await trainSingleRank(await build(), { checkpointEverySteps: 8, snapshotLock, post });
    const expected = await trainSingleRank(await build(), { checkpointEverySteps: 10 });
    assert.deepEqual(written, [bits(postedOf(expected, 'snapshot')[0]!.state)]);
  });

  it('do not delay a stop during validation, since the other ranks may wait in a collective', async () => {
    let stopAfter: number | undefined;
    // The stop arrives while validation waits for the writer, which finishes only for the final snapshot.
    const snapshotLock = new (class extends SnapshotLock {
      override released() {
        if (stopAfter !== undefined) this.release();
        stopAfter = 7;
        return super.released();
      }
    })();
    snapshotLock.acquire();
    const { finished } = await trainSingleRank(await build(), { snapshotLock, stopAfter: () => stopAfter });
    assert.deepEqual([finished.stopped, finished.state.step], [true, 6]);
  });

  it('skip periodic checkpoints while the writer is busy, and wait for it before a best or final model', async () => {
    const expected = await trainSingleRank(await build(), { checkpointEverySteps: 2 });
    const copies = [...postedOf(expected, 'snapshot'), expected.finished].map(({ state }) => bits(state));

    // The slowest possible writer: it reads a snapshot only when training waits for it.
    const writes: (() => void)[] = [];
    const snapshotLock = new (class extends SnapshotLock {
      override released() {
        for (const write of writes.splice(0)) setImmediate(write);
        return super.released();
      }
    })();
    const written: unknown[] = [];
    const skipped: string[] = [];
    const post = (event: TrainingEvent) => {
      if (event.kind === 'warning')
        skipped.push(...(/(?<=skipped the checkpoint of step )\d+/.exec(event.message) ?? []));
      if (event.kind !== 'snapshot' && event.kind !== 'best') return;
      snapshotLock.acquire();
      writes.push(() => {
        written.push([event.kind, bits(event.state)]);
        snapshotLock.release();
      });
    };
    const training = await build();
    const reportValidation = async () => ({ isBest: true });
    const { finished } = await trainSingleRank(training, {
      checkpointEverySteps: 2,
      snapshotLock,
      post,
      reportValidation,
    });
    assert.deepEqual(skipped, ['4', '8', '10']);
    assert.deepEqual(written, [
      ['snapshot', copies[0]],
      ['best', copies[2]],
      ['snapshot', copies[2]],
      ['best', copies[5]],
    ]);
    assert.equal(finished.state.tensors, initialState(training).tensors);
  });
});
