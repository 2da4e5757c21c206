import assert from 'node:assert/strict';
import { cpSync } from 'node:fs';
import { setImmediate as turn } from 'node:timers/promises';
import { withVotes } from '../communication/schedule/sharding.ts';
import { DataServer } from '../data/testing/data-server.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { fixture, start } from '../models/hugging-face/testing/fine-tune.ts';
import { loadBuiltin } from '../program/load.ts';
import { parseParameters, withValidationSchedule } from '../program/parameters.ts';
import { singleRankReducer } from '../step/gradient-reducer.ts';
import type { RunRequest } from '../step/messages.ts';
import { trainSingleRank } from '../step/testing/train-single-rank.ts';

describe('a validation whose row results rank 0 stores slowly', function () {
  this.timeout(120_000);
  let server: DataServer;
  beforeEach(async () => (server = await DataServer.start()));
  afterEach(() => server.close());

  const rowCount = 6;

  /** Builds a classifier that validates one row in each batch. */
  async function build() {
    const model = server.path('model');
    cpSync(fixture('bert-classifier'), model, { recursive: true });
    cpSync(fixture('llama3/tokenizer.json'), `${model}/tokenizer.json`);
    const rows = Array.from({ length: rowCount }, (_, at) => ({ text: 'a'.repeat(1 + at), label: at % 2 }));
    const data = server.write('rows.jsonl', rows.map((row) => JSON.stringify(row)).join('\n'));
    const defined = await loadBuiltin('text-classification');
    const parameters = parseParameters(defined, { model, data, validationData: data });
    const program = withValidationSchedule(defined, parameters);
    return await start(program, await openTestEngine('wasm'), parameters, { batchSize: 1 });
  }

  /** Stands in for rank 0, which stores the posted results only when `store` is called. */
  function slowRank0() {
    let stored = Promise.withResolvers<void>();
    stored.resolve();
    const batches = { posted: 0, unstored: 0, maxUnstored: 0 };
    const post: RunRequest['post'] = ({ kind }) => {
      if (kind !== 'rowResults') return;
      stored = Promise.withResolvers();
      batches.posted++;
      batches.unstored++;
      batches.maxUnstored = Math.max(batches.maxUnstored, batches.unstored);
    };
    const store = () => {
      batches.unstored = 0;
      stored.resolve();
    };
    return { batches, store, post, rowsStored: () => stored.promise };
  }

  it('has at most one batch of results on its way', async () => {
    const { training, state } = await build();
    const { batches, store, post, rowsStored } = slowRank0();
    const storeLater = async () => {
      for (let turns = 0; turns < 20; turns++) await turn();
      store();
    };
    const onceStored = () => {
      void storeLater();
      return rowsStored();
    };
    await trainSingleRank(training, { state, steps: 0, post, rowsStored: onceStored });
    assert.deepEqual([batches.posted, batches.maxUnstored], [rowCount, 1]);
  });

  it('keeps voting while it waits, so that ranks with sharded weights do not time out', async () => {
    const { training, state } = await build();
    const { batches, store, post, rowsStored } = slowRank0();
    let vote: Float32Array = new Float32Array();
    const reducer = Object.assign(singleRankReducer(training), {
      submitValues(_bucket: number, values: Float32Array) {
        vote = values;
        const [, , isDelayed] = vote;
        if (isDelayed === 1) store();
      },
      awaitValues: () => vote,
    });
    const buckets = withVotes([{ id: 0, layer: 1, elements: 16, parts: [], phase: 'all-gather' }]);
    // The weights become sharded only for the validation, and no pass of this plan gathers them.
    const postAsSharded: RunRequest['post'] = (event) => {
      if (event.kind === 'phase' && event.phase === 'validating') Object.assign(training, { gathers: {}, buckets });
      post(event);
    };
    await trainSingleRank(training, { state, steps: 0, reducer, post: postAsSharded, rowsStored });
    assert.deepEqual([batches.posted, batches.maxUnstored], [rowCount, 1]);
  });
});
