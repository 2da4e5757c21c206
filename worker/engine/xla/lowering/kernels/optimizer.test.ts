import assert from 'node:assert/strict';
import type { KernelCase } from '../../../testing/kernel-cases.ts';
import { applyUpdate, Norms } from '../../../tfjs/optimizer.ts';
import { type OptimizerStep, slotNamesOf } from '../../../updates.ts';
import type { PjrtClient } from '../../pjrt/client.ts';
import { assertClose, type HostTensor, openTestClient, runCases } from '../testing/run-cases.ts';

const [learningRate, scale] = [0.3, 0.25];
const moments = { learningRate, beta1: 0.9, beta2: 0.99, epsilon: 1e-2, step: 3 };
const rules: OptimizerStep[] = [
  { kind: 'sgd', learningRate },
  { kind: 'momentum', learningRate, momentum: 0.9, nesterov: false },
  { kind: 'momentum', learningRate, momentum: 0.9, nesterov: true },
  { kind: 'rmsprop', learningRate, decay: 0.9, momentum: 0, centered: false, epsilon: 1e-2 },
  { kind: 'rmsprop', learningRate, decay: 0.9, momentum: 0.5, centered: true, epsilon: 1e-2 },
  { kind: 'adagrad', learningRate, epsilon: 1e-2 },
  { kind: 'adam', ...moments },
];
const steps = [
  ...rules,
  ...rules.map((rule) => ({ ...rule, clipNorm: 1, clipValue: 0.5, l2: 0.1, weightDecay: 0.2 })),
  { ...rules[0]!, clipNorm: 100 },
];

const variable = [0.5, -1, 0, 2];
const gradient = [3, -8, 0.5, 0];
const slotsOf = (step: OptimizerStep) => slotNamesOf(step).map((_, at) => [0.9, 0.4, 0.1, 0].map((x) => x / (at + 1)));
const vector = (values: number[]) => ({ shape: [values.length], values });

function caseOf(step: OptimizerStep, values: number[]): KernelCase {
  const corrections = [moments.beta1, moments.beta2].map((beta) => 1 / (1 - beta ** moments.step));
  const inputs = {
    variable: vector(variable),
    slots: slotsOf(step).map(vector),
    gradient: vector(values),
    scalars: vector([learningRate, scale, ...corrections]),
    ...(step.clipNorm !== undefined && { squaredNorm: { shape: [], values: [Math.hypot(...values) ** 2] } }),
  };
  return { kernel: 'ApplyOptimizer', inputs, attrs: { step } };
}

function reference(step: OptimizerStep): Float32Array[] {
  const state = [variable, ...slotsOf(step)].map((values) => Float32Array.from(values));
  const norms = new Norms();
  const apply = (pass: OptimizerStep) =>
    applyUpdate(state[0]!, state.slice(1), Float32Array.from(gradient), scale, pass, norms);
  apply({ kind: 'gradientNorm', starts: true });
  apply(step);
  return state;
}

describe('lowered optimizers @native', () => {
  let client: PjrtClient;
  let results: HostTensor[][];

  before(function () {
    this.timeout(120_000);
    client = openTestClient(this);
    const cases = [gradient, [Infinity, NaN, -Infinity, 1]].flatMap((values) =>
      steps.map((step) => caseOf(step, values)),
    );
    results = runCases(client, cases, 'float32');
  });
  after(() => client?.dispose());

  steps.forEach((step, index) => {
    it(`${JSON.stringify(step)} matches the host optimizer`, () => {
      const expected = reference(step);
      assert.equal(results[index]!.length, expected.length);
      expected.forEach((values, at) => assertClose(results[index]![at]!.data, values, 1e-5, `output ${at}`));
    });
  });

  it('propagate non-finite gradients to the variable, also with clipping', () => {
    for (const [updated] of results.slice(steps.length)) {
      assert.deepEqual([...updated!.data].map(Number.isFinite), [false, false, false, true]);
    }
  });

  it('SquaredNorm counts each element of large tensors once, whether or not their size is even', () => {
    const lists = [2 ** 17, 2 ** 17 + 1].map((length) => Array.from({ length }, (_, at) => (at % 7) - 2));
    const tensors = lists.map((values) => vector(values));
    const [outputs] = runCases(client, [{ kernel: 'SquaredNorm', inputs: { tensors } }], 'float32');
    assert.deepEqual([...outputs![0]!.data], [lists.flat().reduce((sum, value) => sum + value ** 2, 0)]);
  });

  it('SquaredNorm accumulates bf16 gradients in float32', () => {
    const [outputs] = runCases(
      client,
      [{ kernel: 'SquaredNorm', inputs: { tensors: [vector([255, 1]), vector([3])] } }],
      'bfloat16',
    );
    assert.deepEqual([...outputs![0]!.data], [255 ** 2 + 1 + 9]);
  });
});
