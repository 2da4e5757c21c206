import assert from 'node:assert/strict';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { parseJobParameters } from './parameters.ts';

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
