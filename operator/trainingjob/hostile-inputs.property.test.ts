import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { Pod } from '../kube/core.ts';
import { type Inputs, live, usualInputs, usualSpec } from './testing/hostile-inputs.ts';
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
const longText = `${'1'.repeat(200_000)}!`;
const manyKeys = Object.fromEntries(Array.from({ length: 20_000 }, (_, at) => [`key-${at}`, 1]));

const anyValues: Readonly<Record<string, unknown>> = {
  null: null,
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
const ofSameType = (value: unknown) => (old: unknown) =>
  typeof old === typeof value && !isContainer(old) ? value : old;

const small = { hasKueue: false, nodeCount: 3 };

/** The job after it has failed and has been resized, so that its status and its pods have most of their fields. */
const veteran = () => live(usualInputs, small);

interface Target {
  fields: () => Path[];
  values: Readonly<Record<string, unknown>>;
  inputsWith: (path: Path, value: unknown) => Inputs;
}

function direct(input: keyof typeof usualInputs, values = anyValues): Target {
  return {
    fields: () => pathsIn(usualInputs[input]),
    values,
    inputsWith: (path, value) => ({ ...usualInputs, [input]: replaced(usualInputs[input], path, () => value) }),
  };
}

const withDeepObject = { ...anyValues, 'a deep object': JSON.parse(deepText) };

const recovery = { groupAttempt: 1, podAttempts: { 1: 2 }, consecutiveFailures: 1 };

const defaults = direct('defaults', withDeepObject);
const specWithoutTemplate = { ...usualSpec, workers: { ...usualSpec.workers, template: {} } };

const targets: Readonly<Record<string, Target>> = {
  spec: direct('spec', withDeepObject),
  defaults,
  'defaults, if it has no template': {
    ...defaults,
    inputsWith: (path, value) => ({ ...defaults.inputsWith(path, value), spec: specWithoutTemplate }),
  },
  "worker's answers": direct('answers', withDeepObject),
  'termination message': direct('terminationMessage'),
  status: {
    fields: () => pathsIn({ ...veteran().status, defaults: {}, recovery }),
    values: anyValues,
    inputsWith: (path, value) => ({
      ...usualInputs,
      tamper: (cluster) => cluster.forgeStatus(replaced(cluster.status, path, () => value) as object),
    }),
  },
  pods: {
    fields: () => {
      const { metadata, spec } = veteran().pods.list()[0]!;
      // The API server limits the length of a node's name.
      const { nodeName: _, ...rest } = spec;
      const paths = pathsIn({ metadata: { labels: metadata.labels, annotations: metadata.annotations }, spec: rest });
      const hasChildren = (path: Path) => paths.some((other) => other.slice(0, -1).join() === path.join());
      return paths.filter((path) => !hasChildren(path));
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

  for (const [name, { fields, values, inputsWith }] of Object.entries(targets)) {
    /** Returns a description of the failure, if there is one. */
    const failureOf = (path: Path, value: string, hasKueue: boolean): string[] => {
      try {
        live(inputsWith(path, values[value]), { ...small, hasKueue });
        return [];
      } catch (error) {
        return [`${path.join('.')} is ${value}, ${hasKueue ? 'with' : 'without'} Kueue: ${(error as Error).stack}`];
      }
    };

    it(`is refused or reconciled, for random fields of its ${name}`, () => {
      const paths = fc.noBias(fc.constantFrom(...fields()));
      const property = fc.property(paths, fc.constantFrom(...Object.keys(values)), fc.boolean(), (...replacement) =>
        assert.deepEqual(failureOf(...replacement), []),
      );
      fc.assert(property, { numRuns: 10 });
    });

    for (const value of Object.keys(values)) {
      it(`is refused or reconciled, for each field of its ${name} as ${value} @long`, () => {
        const failures = fields().flatMap((path) =>
          [false, true].flatMap((hasKueue) => failureOf(path, value, hasKueue)),
        );
        assert.deepEqual(failures, []);
      });
    }
  }
});
