import assert from 'node:assert/strict';
import { problemLine, readManifests } from './manifest.ts';
import { parseOverride, withOverride } from './overrides.ts';

const applied = (object: object, ...texts: string[]) =>
  texts.map((text) => parseOverride(text)!).reduce<unknown>(withOverride, object);

describe('--set', () => {
  it('sets YAML values within spec, and creates the objects on their path', () => {
    assert.deepEqual(applied({ spec: { a: 1 } }, 'b.c=1e-3', 'spec.d=[x, true]', 'e=x=y', 'f=', 'metadata.name=m'), {
      spec: { a: 1, b: { c: 0.001 }, d: ['x', true], e: 'x=y', f: '' },
      metadata: { name: 'm' },
    });
  });

  it('selects elements and keys with dots, and removes a field with null', () => {
    const job = { spec: { list: [{ a: 1 }, 2, 3], steps: 5 } };
    assert.deepEqual(applied(job, 'list[0].nvidia\\.com/gpu=1', 'list[1]=null', 'steps=null'), {
      spec: { list: [{ a: 1, 'nvidia.com/gpu': 1 }, 3] },
    });
    assert.equal(job.spec.steps, 5);
  });

  it('refuses what is not a path and a value', () => {
    for (const text of ['steps', '=1', 'a..b=1', 'a[x]=1', '__proto__.a=1'])
      assert.equal(parseOverride(text), undefined, text);
    assert.throws(() => parseOverride('a={'), /Flow map must end with a \}/);
    assert.throws(() => parseOverride('a=#b'), /For a string, write "#b"/);
  });

  it('reads values in the dialect of kubectl', () => {
    assert.deepEqual(applied({}, 'a=[no, "no", 10_000, 0400, 12:30]', 'b=https://c/d?e', 'f={g: null}'), {
      spec: { a: [false, 'no', 10_000, 256, '12:30'], b: 'https://c/d?e', f: { g: null } },
    });
    assert.throws(() => parseOverride('a={ n: 1 }'), /reads the key n as false, .*; write "n"/);
  });

  it('is validated like the manifest, and blamed for its own mistakes', () => {
    const spec = {
      workers: { replicas: 1 },
      training: { program: { builtin: 'mnist' }, globalBatchSize: 2, steps: 1 },
    };
    const text = JSON.stringify({
      apiVersion: 'hayate.dev/v1alpha1',
      kind: 'TrainingJob',
      metadata: { name: 'a' },
      spec,
    });
    const problemsOf = (...texts: string[]) =>
      readManifests(
        [{ path: 'job.yaml', text }],
        () => true,
        texts.map((each) => parseOverride(each)!),
      ).problems.map(problemLine);
    assert.match(problemsOf('training.stpes=2').join('\n'), /^--set: spec\.training\.stpes is not a known field.*$/);
    assert.match(problemsOf('trainng.steps=2').join('\n'), /^--set: spec\.trainng is not a known field.*$/);
    for (const lostQuotes of ['metadata.name=no', 'training.parameters.config={"a": null}'])
      assert.match(problemsOf(lostQuotes).join(), /^--set: .* \(a shell removes quotes unless you escape them/);
    const units = 'training.parameters.units';
    assert.deepEqual(problemsOf(`${units}=[1]`, `${units}[1]=2`), []);
    assert.deepEqual(problemsOf(`${units}=[1]`, `${units}[2]=2`, `${units}.0=2`, 'training.steps.x=1'), [
      `--set: spec.${units} has 1 element in the manifest, so [2] would leave a gap`,
      `--set: spec.${units} is a list; select an element like [0]`,
      '--set: spec.training.steps is 1, which has no field x',
    ]);
  });
});
