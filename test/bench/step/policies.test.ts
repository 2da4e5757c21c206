import assert from 'node:assert/strict';
import { variablesOf } from './measure.ts';
import { type PolicyName, planPolicy, policies, policyNames } from './policies.ts';
import { profiles } from './profiles.ts';

const constants = { alphaSeconds: 3e-5, betaSecondsPerByte: 2e-8, gammaSecondsPerByte: 2e-10, overheadSeconds: 1e-5 };
const variables = variablesOf(profiles['alexnet']!(), 1);
const plan = (name: PolicyName) => planPolicy(policies[name], variables, { worldSize: 4, constants, scale: 1 });

describe('model profiles', () => {
  for (const [name, parameters] of [
    ['alexnet', 61_100_840],
    ['vgg16', 138_357_544],
    ['resnet50', 25_557_032],
    ['transformer', 63_082_496],
  ] as const)
    it(`match the parameter count of ${name}`, () => {
      const all = profiles[name]!().flatMap((layer) => layer.variables);
      assert.equal(
        all.reduce((sum, elements) => sum + elements, 0),
        parameters,
      );
    });
});

describe('planPolicy', () => {
  for (const name of policyNames)
    it(`all-reduces every layer's gradients: ${name}`, () => {
      const { buckets } = plan(name);
      const elements = variables.reduce((sum, variable) => sum + variable.elements, 0);
      assert.ok(buckets.reduce((sum, bucket) => sum + bucket.elements, 0) >= elements);
      assert.deepEqual(
        buckets.map(({ id }) => id),
        buckets.map((_, i) => i),
      );
    });

  it('uses one-shot throughout for serial, and two-shot for large buckets otherwise', () => {
    const largest = (name: PolicyName) => plan(name).buckets.toSorted((a, b) => b.elements - a.elements)[0]!.collective;
    assert.ok(plan('serial').buckets.every(({ collective }) => collective === 'one-shot'));
    for (const name of policyNames.slice(1)) assert.equal(largest(name), 'two-shot');
  });

  it('fills DDP buckets in reverse order, with a 1 MiB cap first and 25 MiB after that', () => {
    const mebibytes = plan('ddp').buckets.map(({ layer, elements }) => [layer, Math.round((4 * elements) / 2 ** 20)]);
    assert.deepEqual(mebibytes, [
      [1, 9],
      [6, 144],
      [7, 64],
      [8, 16],
    ]);
  });
});
