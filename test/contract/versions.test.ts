import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import path from 'node:path';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { compatibilityWith, version } from '@hayate/crds/version.ts';
import { configVariable, parseWorkerConfig, terminationMessage } from '@hayate/crds/worker-config.ts';
import { desiredPod } from '@hayate/operator/trainingjob/desired/pod.ts';
import { believe } from '@hayate/operator/trainingjob/status/progress.ts';
import { beginRun, workerReport } from '@hayate/worker/rank/telemetry/report.ts';
import { terminationText } from '@hayate/worker/rank/termination.ts';

/*
 * versions/<minor version>/ holds what that version said, and stays as it is once the version is released:
 *   job.json                  spec of a job with every field that reaches its workers
 *   worker-config.json        what the operator told rank 0 of that job
 *   status.json               what rank 0 answered, with every field
 *   termination-message.json  what rank 0 left when it failed, with the fields that it always sent
 */
const folder = path.join(import.meta.dirname, 'versions');
const read = (minor: string, name: string) =>
  JSON.parse(readFileSync(path.join(folder, minor, name), 'utf8')) as Record<string, unknown>;

const neighbours = {
  clusterUid: 'cluster-1',
  createdTime: '2026-01-01T00:00:00Z',
  jobUids: ['job-1', 'job-2'],
};

/** What the operator of this version tells rank 0 of a job with this spec. */
function documentFor(spec: object): Record<string, unknown> {
  const job = { name: 'net', namespace: 'team', uid: 'job-1', generation: 1, spec: trainingJobSpec.parse(spec) };
  const [worker] = desiredPod(job, 0, 3, 'image', neighbours).spec.containers;
  const text = worker?.env?.find(({ name }) => name === configVariable)?.value;
  return JSON.parse(text ?? '{}') as Record<string, unknown>;
}

const minors = readdirSync(folder).filter((minor) => compatibilityWith(`${minor}.0`) !== 'incompatible');
const own = version.split('.').slice(0, 2).join('.');

describe('versions of operator and workers', () => {
  it(`have what ${own} says on record`, () => {
    assert.ok(minors.includes(own), `copy the newest folder in ${folder} to ${own} and complete it`);
  });

  for (const minor of minors) {
    it(`let a worker of ${version} read what an operator of ${minor} tells it`, () => {
      const document = read(minor, 'worker-config.json');
      const parsed = parseWorkerConfig(JSON.stringify(document));
      assert.ok(parsed.ok, parsed.ok ? '' : parsed.problems.join('\n'));
      assert.deepEqual(parsed.ignored, []);
      assert.partialDeepStrictEqual(parsed.config, { ...document, peers: parsed.config.peers });
    });

    it(`let a worker of ${minor} find all that it needs in what an operator of ${version} tells it`, () => {
      const { version: _, ...known } = read(minor, 'worker-config.json');
      assert.partialDeepStrictEqual(documentFor(read(minor, 'job.json')), known);
    });

    it(`let an operator of ${version} understand how far a worker of ${minor} is, and how it ended`, () => {
      const report = read(minor, 'status.json');
      assert.deepEqual(believe(report, { uid: 'job-1', attempt: 3 }), report);
      const message = read(minor, 'termination-message.json');
      assert.deepEqual(terminationMessage.parse(message), message);
    });

    it(`let an operator of ${minor} find what it needs in what a worker of ${version} leaves`, () => {
      const message = read(minor, 'termination-message.json');
      const parsed = parseWorkerConfig(JSON.stringify(documentFor(read(minor, 'job.json'))));
      assert.ok(parsed.ok);
      const run = beginRun(parsed.config, 'native', { device: 'gpu', precision: 'tf32' });
      const report = workerReport({ ...run, step: 120 });
      const termination = { class: 'program', reason: 'Threw', message: 'x is not defined' } as const;
      assert.partialDeepStrictEqual(JSON.parse(terminationText(termination, 0, report)), message);
    });
  }
});

describe('a document of another version', () => {
  const [major = 0, minor = 0] = version.split('.').map(Number);
  const parse = (change: object) =>
    parseWorkerConfig(JSON.stringify({ ...documentFor(read(own, 'job.json')), ...change }));
  const next = `${major}.${minor + 1}.0`;

  it('is read up to one minor version away, without the fields that are unknown here', () => {
    const job = { uid: 'job-1', namespace: 'team', name: 'net', attempt: 3, team: 'a' };
    const parsed = parse({ version: next, elastic: { least: 1 }, job, memory: { recycling: true, budget: '9Gi' } });
    assert.ok(parsed.ok, parsed.ok ? '' : parsed.problems.join('\n'));
    assert.deepEqual(parsed.ignored.sort(), ['elastic', 'job.team', 'memory.budget']);
    assert.equal(parsed.config.memory.recycling, true);
  });

  it('is refused where it asks for something that is unknown here, with both versions', () => {
    const parsed = parse({ version: next, device: 'tpu' });
    assert.ok(!parsed.ok);
    assert.match(parsed.problems[0] ?? '', /^device: /);
    assert.ok(parsed.problems[1]?.includes(next) && parsed.problems[1].includes(version), parsed.problems[1]);
  });

  it('is refused from further away, with what to do', () => {
    for (const far of [`${major}.${minor + 2}.0`, `${major + 1}.${minor}.0`, 'x']) {
      const parsed = parse({ version: far, elastic: {} });
      assert.ok(!parsed.ok);
      assert.match(parsed.problems.join(), new RegExp(`^the operator is Hayate ${far} and .* helm upgrade$`));
    }
  });

  it('of the same version has no unknown field', () => {
    const parsed = parse({ elastic: {} });
    assert.match(parsed.ok ? '' : parsed.problems.join(), /elastic/);
  });
});
