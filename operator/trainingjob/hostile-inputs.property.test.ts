import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { Pod } from '../kube/core.ts';
import { type Inputs, live, usualInputs } from './testing/hostile-inputs.ts';
import type { SimulatedCluster } from './testing/simulated-cluster.ts';

type Path = readonly string[];

const isContainer = (value: unknown): value is Record<string, unknown> => typeof value === 'object' && value !== null;

function pathsIn(value: unknown, path: Path = []): Path[] {
  const children = isContainer(value) ? Object.entries(value) : [];
  return children.flatMap(([key, child]) => [[...path, key], ...pathsIn(child, [...path, key])]);
}

/** Returns a copy of `root` in which `replace` has changed the value at `path`, if there is such a value. */
function replaced(root: unknown, [key, ...rest]: Path, replace: (old: unknown) => unknown): unknown {
  if (key === undefined) return replace(root);
  if (!isContainer(root) || root[key] === undefined) return root;
  return Object.assign(Array.isArray(root) ? [...root] : { ...root }, { [key]: replaced(root[key], rest, replace) });
}

const deepText = `${'{"a":'.repeat(9000)}1${'}'.repeat(9000)}`;
const longText = `${'1'.repeat(300_000)}!`;
const manyKeys = Object.fromEntries(Array.from({ length: 20_000 }, (_, at) => [`key-${at}`, 1]));

const anyValues: Readonly<Record<string, unknown>> = {
  null: null,
  'a boolean': true,
  'a negative number': -1,
  'a large integer': 2 ** 40,
  'a huge number': 1e300,
  'a string': 'text',
  'a long string': longText,
  'deep JSON as a string': deepText,
  'an empty list': [],
  'a list of null': [null],
  'a long list': Array.from({ length: 20_000 }, () => 1),
  'an empty object': {},
  'an object that cannot be converted to a string': { toString: 1, valueOf: 1 },
  'a large object': manyKeys,
};

/** The API server checks the types of a pod's fields, so a value is replaced only with a value of the same type. */
const ofSameType = (value: unknown) => (old: unknown) => (typeof old === typeof value && !isContainer(old) ? value : old);

const small = { hasKueue: false, nodeCount: 3 };

/** The job after it has failed and has been resized, so that its status and its pods have most of their fields. */
const veteran = () => live(usualInputs, small);

interface Target {
  example: () => unknown;
  values: Readonly<Record<string, unknown>>;
  inputsWith: (path: Path, value: unknown) => Inputs;
}

function direct(input: keyof typeof usualInputs, values = anyValues): Target {
  return {
    example: () => usualInputs[input],
    values,
    inputsWith: (path, value) => ({ ...usualInputs, [input]: replaced(usualInputs[input], path, () => value) }),
  };
}

const withDeepObject = { ...anyValues, 'a deep object': JSON.parse(deepText) };

const targets: Readonly<Record<string, Target>> = {
  spec: direct('spec', withDeepObject),
  defaults: direct('defaults', withDeepObject),
  "worker's answers": direct('answers', withDeepObject),
  'termination message': direct('terminationMessage'),
  status: {
    example: () => ({ ...veteran().status, defaults: undefined, recovery: { podAttempts: {} } }),
    values: anyValues,
    inputsWith: (path, value) => ({
      ...usualInputs,
      tamper: (cluster) => cluster.forgeStatus(replaced(cluster.status, path, () => value) as object),
    }),
  },
  pods: {
    example: () => {
      const { metadata, spec } = veteran().pods.list()[0]!;
      return { metadata: { labels: metadata.labels, annotations: metadata.annotations }, spec };
    },
    values: Object.fromEntries(Object.entries(anyValues).filter(([, value]) => typeof value !== 'object')),
    inputsWith: (path, value) => ({ ...usualInputs, tamper: (cluster) => rewritePods(cluster, path, value) }),
  },
};

function rewritePods({ pods }: SimulatedCluster, path: Path, value: unknown): void {
  for (const pod of pods.list()) {
    pods.remove(pod);
    pods.put(replaced(pod, path, ofSameType(value)) as Pod);
  }
}

describe('a job in which a tenant has replaced one field', () => {
  it('goes through all stages if no field is replaced', () => {
    const { status, podNames } = veteran();
    assert.partialDeepStrictEqual(status, { phase: 'Running', progress: { step: 5 }, elastic: { replicas: 1 } });
    assert.equal(status.failures?.at(-1)?.message, 'the GPU has failed');
    assert.ok(podNames.some((name) => name.startsWith('vgg-s')));
    assert.equal(live(usualInputs, { ...small, hasKueue: true }).condition('Admitted'), 'True Admitted');
  });

  for (const [name, { example, values, inputsWith }] of Object.entries(targets)) {
    const survives = (path: Path, value: string, hasKueue: boolean) => {
      try {
        live(inputsWith(path, values[value]), { ...small, hasKueue });
      } catch (cause) {
        throw new Error(`${path.join('.')} is ${value}, ${hasKueue ? 'with' : 'without'} Kueue`, { cause });
      }
    };

    it(`is refused or reconciled, for each field of its ${name}`, () => {
      const cases = [fc.constantFrom(...Object.keys(values)), fc.boolean()] as const;
      for (const path of pathsIn(example())) {
        fc.assert(
          fc.property(...cases, (value, hasKueue) => survives(path, value, hasKueue)),
          { numRuns: 1 },
        );
      }
    });

    it(`is refused or reconciled, for each field of its ${name} with each value @long`, () => {
      for (const path of pathsIn(example())) {
        for (const value of Object.keys(values)) for (const hasKueue of [false, true]) survives(path, value, hasKueue);
      }
    });
  }
});
