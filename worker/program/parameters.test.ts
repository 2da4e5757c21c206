import assert from 'node:assert/strict';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { loadBuiltin } from './load.ts';
import { parseJobParameters, parseParameters } from './parameters.ts';

function parse(parameters: object, optimizer: object = {}): unknown {
  const training = { program: { builtin: 'causal-lm' }, parameters, globalBatchSize: 6, steps: 100 };
  const job = trainingJobSpec.parse({ workers: { replicas: 2 }, training, checkpoint: { everySteps: 40 } });
  const program = { optimizer: () => ({ kind: 'sgd', learningRate: 1, ...optimizer }) } as never;
  return parseJobParameters(program, job, 2);
}

describe('gradientAccumulationSteps', () => {
  it('is refused in a manifest, with the settings that replace it', () => {
    assert.throws(() => parse({ gradientAccumulationSteps: 8, validationEverySteps: 16 }), {
      name: 'ConfigurationError',
      message: new RegExp(
        '^training.parameters has .* training.globalBatchSize: 48; .* training.steps: 13, ' +
          'training.parameters.validationEverySteps: 2, checkpoint.everySteps: 5; .* training.microBatchSize: 3$',
      ),
    });
  });

  it("is refused in a program's optimizer", () => {
    assert.throws(() => parse({}, { gradientAccumulationSteps: 2 }), /optimizer has .* training.globalBatchSize: 12;/);
    assert.throws(() => parse({}, { gradientAccumulationSteps: 1 }), /; remove it$/);
    assert.deepEqual(parse({ width: 3 }), { width: 3 });
  });
});

describe("a built-in program's parameters", () => {
  const parseBuiltin = async (given: object) =>
    parseParameters(await loadBuiltin('text-classification'), { model: 'a/b', data: '/a.jsonl', ...given });

  it('advise quotes for a boolean in place of a string', async () => {
    for (const given of [
      { classes: [false, 'maybe'] },
      { labelColumn: true },
      { data: { path: 'a/b', subset: false } },
      { data: { path: '/a.jsonl', columns: { label: true } } },
    ])
      await assert.rejects(parseBuiltin(given), /; put it in quotes, because YAML reads y, n, yes, no, on and off/);
    await assert.rejects(parseBuiltin({ learningRate: true }), /received boolean$/);
  });

  it('may have config as a string of JSON, which keeps its nulls', async () => {
    assert.partialDeepStrictEqual(await parseBuiltin({ config: '{"a": null}' }), { config: { a: null } });
    await assert.rejects(parseBuiltin({ config: '{"problem_type": "regression"}' }), /remove problem_type/);
    for (const config of ['{a: null}', '[]', 'null'])
      await assert.rejects(parseBuiltin({ config }), /config: must be a mapping, or a string with a JSON object/);
  });
});
