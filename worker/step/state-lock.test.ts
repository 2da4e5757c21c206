import assert from 'node:assert/strict';
import { buildTraining } from '../compile/build.ts';
import { initialState } from '../compile/testing/initial-state.ts';
import { openEngine } from '../engine/open.ts';
import type { TrainingEvent } from './messages.ts';
import { StateLock } from './state-lock.ts';
import { everything } from './testing/small-programs.ts';
import { bits, postedOf, trainSingleRank } from './testing/train-single-rank.ts';

describe('checkpoints in the state buffer', () => {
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
    const stateLock = new StateLock();
    const written: unknown[] = [];
    const post = (event: TrainingEvent) => {
      if (event.kind === 'step' && event.step === 7) stateLock.acquire();
      if (event.kind === 'step' && event.step === 9) stateLock.release();
      if (event.kind === 'checkpoint') written.push(bits(event.state));
    };
    await trainSingleRank(await build(), { checkpointEverySteps: 8, stateLock, post });
    const expected = await trainSingleRank(await build(), { checkpointEverySteps: 10 });
    assert.deepEqual(written, [bits(postedOf(expected, 'checkpoint')[0]!.state)]);
  });

  it('do not delay a stop during validation, since the other ranks may wait in a collective', async () => {
    let stopAfter: number | undefined;
    // The stop arrives while validation waits for the writer, which finishes only for the final state.
    const stateLock = new (class extends StateLock {
      override released() {
        if (stopAfter !== undefined) this.release();
        stopAfter = 7;
        return super.released();
      }
    })();
    stateLock.acquire();
    const { finished } = await trainSingleRank(await build(), { stateLock, stopAfter: () => stopAfter });
    assert.deepEqual([finished.stopped, finished.state.step], [true, 6]);
  });

  it('skip periodic checkpoints while the writer is busy, and wait for it before a best or final model', async () => {
    const expected = await trainSingleRank(await build(), { checkpointEverySteps: 2 });
    const copies = [...postedOf(expected, 'checkpoint'), expected.finished].map(({ state }) => bits(state));

    // The slowest possible writer: it reads a checkpoint only when training waits for it.
    const writes: (() => void)[] = [];
    const stateLock = new (class extends StateLock {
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
      if (event.kind !== 'checkpoint' && event.kind !== 'best') return;
      stateLock.acquire();
      writes.push(() => {
        written.push([event.kind, bits(event.state)]);
        stateLock.release();
      });
    };
    const training = await build();
    const reportValidation = async () => ({ isBest: true });
    const { finished } = await trainSingleRank(training, {
      checkpointEverySteps: 2,
      stateLock,
      post,
      reportValidation,
    });
    assert.deepEqual(skipped, ['4', '8', '10']);
    assert.deepEqual(written, [
      ['checkpoint', copies[0]],
      ['best', copies[2]],
      ['checkpoint', copies[2]],
      ['best', copies[5]],
    ]);
    assert.equal(finished.state.tensors, initialState(training).tensors);
  });
});
