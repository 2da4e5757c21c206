import assert from 'node:assert/strict';
import { resolve } from 'node:path';
import { parse } from 'yaml';
import { problemLine, readManifests, requireConfiguration } from './manifest.ts';
import { parseOverride } from './overrides.ts';

const good = (name: string, program = 'builtin: mnist') => `apiVersion: hayate.dev/v1alpha1
kind: TrainingJob
metadata:
  name: ${name}
spec:
  workers:
    replicas: 4
  training:
    program:
      ${program}
    globalBatchSize: 256
    steps: 10
`;
const everythingExists = (_path: string) => true;
const read = (text: string, exists = everythingExists) => readManifests([{ path: 'jobs/job.yaml', text }], exists);
const lines = (text: string, exists = everythingExists) => read(text, exists).problems.map(problemLine);

describe('readManifests', () => {
  it('reads several jobs from one file', () => {
    const { jobs, problems } = read(`${good('a')}---\n${good('b')}`);
    assert.deepEqual(problems, []);
    assert.deepEqual(
      jobs.map((job) => `${job.namespace}/${job.name}`),
      ['default/a', 'default/b'],
    );
  });

  it("resolves the paths of a built-in program's sources, but no other text", () => {
    const given = `{ data: [./a, { path: ../b, weight: 1 }, c/d], validationData: { path: ./e }, prompts: [./f] }`;
    const [job] = read(good('a', `builtin: causal-lm\n    parameters: ${given}`)).jobs;
    assert.deepEqual(job!.object.spec.training.parameters, {
      data: [resolve('jobs/a'), { path: resolve('b'), weight: 1 }, 'c/d'],
      validationData: { path: resolve('jobs/e') },
      prompts: ['./f'],
    });
  });

  it('resolves a module against its manifest and reports if it is missing', () => {
    const text = good('a', 'module: ./train.ts');
    const checked: string[] = [];
    const module = read(text, (path) => checked.push(path) > 0).jobs[0]?.object.spec.training.program.module;
    assert.equal(module, `${process.cwd()}/jobs/train.ts`);
    assert.deepEqual(checked, [module]);
    assert.deepEqual(
      lines(text, () => false),
      [
        `jobs/job.yaml:10: spec.training.program.module: ${module} does not exist; relative paths are resolved against the manifest`,
      ],
    );
    assert.match(lines(good('a', 'module: https://example.com/train.ts'))[0] ?? '', /is a URL; download the program/);
  });

  it('says that reinforcement learning is out of scope, and that an architecture is for built-in programs', () => {
    assert.match(lines(good('a', 'builtin: grpo')).join(), /reinforcement learning, such as grpo, is out of scope/);
    assert.match(lines(good('a', '{ module: /a.ts, architecture: /b.ts }')).join(), /import the file in your module/);
  });

  it('reports every problem of every document with its line and field', () => {
    const bad = good('a').replace('replicas: 4', 'replicas: 0').replace('steps: 10', 'steps: -1\n    stepz: 3');
    const found = lines(`${bad}---\n${good('b').replace('256', '3')}`);
    assert.equal(found.length, 4, found.join('\n'));
    for (const start of [
      'jobs/job.yaml:7: spec.workers.replicas is 0',
      'jobs/job.yaml:12: spec.training.steps is -1',
      'jobs/job.yaml:13: spec.training.stepz is not a known field',
      'jobs/job.yaml:25: spec.training.globalBatchSize: ',
    ]) {
      assert.ok(
        found.some((line) => line.startsWith(start)),
        `${start} in ${found.join('\n')}`,
      );
    }
  });

  it('reports a missing field at the line of its parent', () => {
    assert.match(
      lines(good('a').replace('    replicas: 4\n', '    resourceName: x\n')).join('\n'),
      /:7: spec\.workers\.replicas is missing/,
    );
  });

  it('reports YAML errors with line and column, and never throws', () => {
    const nested = 'bcdefghi'.split('').map((name, i) => `${name}: &${name} [${`*${'abcdefghi'[i]},`.repeat(9)}]\n`);
    for (const [text, expected] of [
      ['a: [1\nb: 2\n', /^jobs\/job\.yaml:2:1: Flow sequence /],
      ['kind: A\nkind: B\n', /^jobs\/job\.yaml:2:1: the key kind is a duplicate/],
      [
        'kind: TrainingJob\nmetadata: {name: *who}\n',
        /^jobs\/job\.yaml:2:18: there is no anchor &who before the alias \*who/,
      ],
      ['a: &a\n  b: *a\n', /^jobs\/job\.yaml:1: an alias refers to its own anchor$/],
      [`a: &a [x,x,x,x,x,x,x,x,x]\n${nested.join('')}`, /^jobs\/job\.yaml:1: Excessive alias count/],
      [`a: ${'['.repeat(5000)}`, /^jobs\/job\.yaml:\d+:\d+: is nested too deeply/],
    ] as const) {
      assert.match(lines(text)[0] ?? '', expected);
    }
  });

  it('reads merge keys as kubectl does', () => {
    const text = good('a').replace('    replicas: 4', '    <<: &size { replicas: 4 }');
    assert.equal(read(text).jobs[0]?.object.spec.workers.replicas, 4, lines(text).join('\n'));
  });

  const withParameters = (parameters: string, program = 'builtin: causal-lm') =>
    good('a', `${program}\n    parameters: ${parameters}`);
  const parametersOf = (text: string) => {
    assert.deepEqual(lines(text), []);
    return read(text).jobs[0]!.object.spec.training.parameters;
  };

  // test/cluster/suite/manifests.ts compares generated manifests with kubectl itself.
  it('gives unquoted values the types that kubectl gives them', () => {
    const text = withParameters('{ a: [no, Yes, y, "n", 10_000, 0400, 0x1F, 1e-4, 12:30, 2026-01-31, "5", ~] }');
    assert.deepEqual(parametersOf(text), {
      a: [false, true, true, 'n', 10_000, 256, 31, 0.0001, '12:30', '2026-01-31', '5', null],
    });
    assert.match(lines(good('no'))[0]!, /:4: metadata\.name is false; .*put it in quotes/);
  });

  it('refuses what kubectl would misread or refuse, with a spelling that works', () => {
    for (const [refused, message, corrected] of [
      ['{ n: 1 }', /reads the key n as false, .*; write "n"$/, '{ "n": 1 }'],
      ['{ 010: 1 }', /reads the key 010 as 8, .*; write "010"$/, '{ "010": 1 }'],
      ['{ a: b?c }', /cannot read the \? of this string .*; put the string in quotes$/, '{ a: "b?c" }'],
      ['{ a:}', /write a space between the colon and the \}$/, '{ a: }'],
      ['{ a: 1, <<: { a: 2 } }', /override the key a before it; make << the first key/, '{ <<: { a: 2 }, a: 1 }'],
      ['{ a\n      : 1 }', /write this key and its colon on one line/, '{ a: 1 }'],
      ['{ a: .inf }', /or the string "\.inf"$/, '{ a: ".inf" }'],
      ['{ a: 9007199254740993 }', /write it as the string "9007199254740993"$/, '{ a: "9007199254740993" }'],
      ['{ a: "\\/" }', /write the character itself$/, '{ a: "/" }'],
      ['{ a: "\u2028" }', /write \\u2028 within double quotes$/, '{ a: "\\u2028" }'],
      ['{ a: &b.c 1 }', /cannot read the anchor &b\.c/, '{ a: &b-c 1 }'],
    ] as const) {
      const [line = '', ...others] = lines(withParameters(refused));
      assert.match(line, /^jobs\/job\.yaml:11:\d+: /, refused);
      assert.match(line, message);
      assert.deepEqual([others, lines(withParameters(corrected))], [[], []]);
    }
  });

  it('does not blame kubectl for refusing a tab that kubectl reads', () => {
    const json = `\ufeff${JSON.stringify(parse(good('a')), undefined, '\t')}`;
    for (const text of [json, good('a', 'builtin: mnist\n    parameters: {\n      \ta: 1 }')])
      assert.match(
        lines(text)[0] ?? '',
        /^jobs\/job\.yaml:\d+:\d+: a tab in the indentation is not supported; indent with spaces$/,
      );
  });

  it('takes a null in a mapping for an absent field, and sorts the keys', () => {
    const text = `${withParameters('{ z: 1, packing: null, a: [null, { c: , b: 2, a: 3 }] }')}  checkpoint:\n`;
    assert.equal(JSON.stringify(parametersOf(text)), '{"a":[null,{"a":3,"b":2}],"z":1}');
    assert.ok(!('checkpoint' in read(text).jobs[0]!.object.spec));
    assert.equal(parametersOf(withParameters('')), undefined);
    const ownProgram = withParameters('{ config: { a: null }, data: { columns: { b: null } } }', 'module: /a.ts');
    assert.deepEqual(parametersOf(ownProgram), { config: {}, data: { columns: {} } });
  });

  it("refuses a null in a built-in program's columns and config, and gives the spelling that works", () => {
    const given = `{ data: [a, { columns: { system: null } }], config: { a: "it's", b: { c: null } } }`;
    const [column, setting = ''] = lines(withParameters(given));
    assert.match(column!, /:11: spec\.training\.parameters\.data\[1\]\.columns\.system is null, .*write false$/);
    assert.match(setting, /:11: spec\.training\.parameters\.config\.b\.c is null, but kubectl apply removes nulls/);
    const { config } = parametersOf(withParameters(`{ ${/config: '.*'$/.exec(setting)![0]} }`));
    assert.deepEqual(JSON.parse(config as string), { a: "it's", b: { c: null } });
  });

  it("refuses a built-in program's empty lora, which --set can remove or fill", () => {
    const text = good('a', 'builtin: causal-lm\n    parameters:\n      lora:');
    assert.match(lines(text).join(), /^jobs\/job\.yaml:\d+: spec\.training\.parameters\.lora is null; .* state a rank/);
    const parametersWith = (override: string) =>
      readManifests([{ path: 'job.yaml', text }], everythingExists, [parseOverride(override)!]).jobs[0]?.object.spec
        .training.parameters;
    assert.deepEqual(parametersWith('training.parameters.lora=null'), {});
    assert.deepEqual(parametersWith('training.parameters.lora.rank=8'), { lora: { rank: 8 } });
    assert.deepEqual(lines(text.replace('builtin: causal-lm', 'module: /train.ts')), []);
  });

  it('refuses a read-only volume with the claim of the checkpoints, and accepts a read-only mount', () => {
    const withReadOnly = (source: boolean) => {
      const volumes = [{ name: 'rows', persistentVolumeClaim: { claimName: 'saved', readOnly: source } }];
      const containers = [{ name: 'worker', volumeMounts: [{ name: 'rows', mountPath: '/rows', readOnly: !source }] }];
      const job = parse(good('a'));
      job.spec.workers.template = { spec: { volumes, containers } };
      job.spec.checkpoint = { volumeClaimName: 'saved' };
      return JSON.stringify(job);
    };
    assert.match(
      lines(withReadOnly(true)).join(),
      /spec\.volumes: the volume rows .* to its entry in volumeMounts\. To change .* of the same name$/,
    );
    assert.deepEqual(lines(withReadOnly(false)), []);
  });

  it('accepts several jobs with the same generateName', () => {
    const text = good('a').replace('name: a', 'generateName: exp-');
    const { jobs, problems } = read(`${text}---\n${text}`);
    assert.deepEqual(problems, []);
    assert.deepEqual(
      jobs.map((job) => [job.name, job.object.metadata.name]),
      [
        ['exp-…', undefined],
        ['exp-…', undefined],
      ],
    );
    assert.match(
      lines(text.replace('exp-', 'x'.repeat(41)))[0] ?? '',
      /:4: metadata\.generateName with its 5-character suffix is .*; it must be a non-empty string of at most 45 characters/,
    );
  });

  it('rejects invalid pod templates and reports the line', () => {
    const resources = '{ limits: { memory: 2GB } }';
    const template = `replicas: 4\n    template:\n      metadata: { labels: { run: "exp/1 b" } }\n      spec:\n        containers:\n          - name: worker\n            resources: ${resources}`;
    const found = lines(good('a').replace('replicas: 4', template));
    assert.match(found[0] ?? '', /:9: spec\.workers\.template\.metadata\.labels\.run: Invalid value: "exp\/1 b"/);
    assert.match(
      found[1] ?? '',
      /:13: spec\.workers\.template\.spec\.containers\[0\]\.resources\.limits\.memory: .*"2GB"/,
    );
    assert.equal(found.length, 2);
  });

  it('accepts ConfigMaps and Secrets, and reports missing ones', () => {
    const map = 'apiVersion: v1\nkind: ConfigMap\nmetadata: { name: paths }\ndata: { DATA_DIR: /data }\n';
    const container = '{ name: worker, envFrom: [{ configMapRef: { name: paths } }] }';
    const job = good('a').replace('replicas: 4', `replicas: 4\n    template: { spec: { containers: [${container}] } }`);
    const { jobs, configuration, problems } = read(`${map}---\n${job}`);
    assert.deepEqual(problems, []);
    requireConfiguration(jobs, configuration);
    assert.throws(() => requireConfiguration(jobs, []), /job\.yaml: a needs ConfigMap paths; add it/);
    assert.match(lines(map.replace('/data', '8080'))[0] ?? '', /:4: data\.DATA_DIR: is 8080; it must be a string/);
    assert.deepEqual(lines(map), ['jobs/job.yaml: contains no TrainingJob']);
  });

  it('rejects an invalid namespace name', () => {
    const text = good('a').replace('metadata:', 'metadata:\n  namespace: Prod');
    assert.match(
      lines(text).join('\n'),
      /^jobs\/job\.yaml:4: metadata\.namespace.* "Prod"; a namespace has at most 63/,
    );
  });

  it('asks for the manifest if it is given a program', () => {
    const { problems } = readManifests([{ path: 'train.ts', text: 'export default defineTraining({\n' }], () => true);
    assert.deepEqual(
      problems.map(({ message }) => message),
      ['is a program; pass the TrainingJob manifest that references it in spec.training.program.module'],
    );
  });

  it('rejects other kinds, files without a job and duplicate job names', () => {
    assert.match(lines('kind: Deployment\n')[0] ?? '', /^jobs\/job\.yaml:1: kind: is Deployment, but only TrainingJob/);
    assert.deepEqual(lines('# nothing\n'), ['jobs/job.yaml: contains no TrainingJob']);
    assert.match(lines(`${good('a')}---\n${good('a')}`)[0] ?? '', /:17: metadata\.name: the name "a" is already used/);
  });
});
