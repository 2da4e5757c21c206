import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import path from 'node:path';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { compatibilityWith, version } from '@hayate/crds/version.ts';
import { configVariable, parseWorkerConfig } from '@hayate/crds/worker-config.ts';
import { terminationMessage } from '@hayate/crds/worker-report.ts';
import { desiredPod } from '@hayate/operator/trainingjob/desired/pod.ts';
import { atCurrentSize } from '@hayate/operator/trainingjob/desired/size.ts';
import { parseReport } from '@hayate/operator/trainingjob/status/progress.ts';
import { beginRun, workerReport } from '@hayate/worker/rank/telemetry/report.ts';
import { terminationText } from '@hayate/worker/rank/termination.ts';

/*
 * versions/<minor version>/ holds that version's messages and is frozen once it is released:
 *   job.json                  a job spec with every field that is passed to workers
 *   worker-config.json        the config that the operator passed to rank 0
 *   status.json               rank 0's /status response, with every field
 *   termination-message.json  rank 0's termination message, with the fields that are always present
 */
const directory = path.join(import.meta.dirname, 'versions');
const read = (minor: string, name: string) =>
  JSON.parse(readFileSync(path.join(directory, minor, name), 'utf8')) as Record<string, unknown>;

/** The config that the current operator passes to rank 0 for this spec. */
function documentFor(spec: object): Record<string, unknown> {
  const job = { name: 'net', namespace: 'team', uid: 'job-1', generation: 1, spec: trainingJobSpec.parse(spec) };
  const [worker] = desiredPod(atCurrentSize(job, {}), 0, 3, 'image').spec.containers;
  const text = worker?.env?.find(({ name }) => name === configVariable)?.value;
  return JSON.parse(text ?? '{}') as Record<string, unknown>;
}

const minors = readdirSync(directory).filter((minor) => compatibilityWith(`${minor}.0`) !== 'incompatible');
const current = version.split('.').slice(0, 2).join('.');

describe('version skew between operator and worker', () => {
  it(`has fixtures for ${current}`, () => {
    assert.ok(minors.includes(current), `copy the latest directory in ${directory} to ${current} and update it`);
  });

  for (const minor of minors) {
    it(`lets worker ${version} read the config of operator ${minor}`, () => {
      const document = read(minor, 'worker-config.json');
      const parsed = parseWorkerConfig(JSON.stringify(document));
      assert.ok(parsed.ok, parsed.ok ? '' : parsed.problems.join('\n'));
      assert.deepEqual(parsed.ignored, []);
      assert.partialDeepStrictEqual(parsed.config, { ...document, peers: parsed.config.peers });
    });

    it(`keeps every config field of worker ${minor} in operator ${version}`, () => {
      const { version: _, ...known } = read(minor, 'worker-config.json');
      assert.partialDeepStrictEqual(documentFor(read(minor, 'job.json')), known);
    });

    it(`lets operator ${version} read the status and termination message of worker ${minor}`, () => {
      const report = read(minor, 'status.json');
      assert.deepEqual(parseReport(report, { uid: 'job-1', attempt: 3 }), report);
      const message = read(minor, 'termination-message.json');
      assert.deepEqual(terminationMessage.parse(message), message);
    });

    it(`keeps every termination message field of operator ${minor} in worker ${version}`, () => {
      const message = read(minor, 'termination-message.json');
      const parsed = parseWorkerConfig(JSON.stringify(documentFor(read(minor, 'job.json'))));
      assert.ok(parsed.ok);
      const run = beginRun(parsed.config, 'xla', { device: 'gpu', precision: 'tf32' });
      const report = workerReport({ ...run, step: 120 });
      const termination = { class: 'program', reason: 'Threw', message: 'x is not defined' } as const;
      assert.partialDeepStrictEqual(JSON.parse(terminationText(termination, 0, report)), message);
    });
  }
});

describe('a worker config', () => {
  const [major = 0, minor = 0] = version.split('.').map(Number);
  const parse = (change: object) =>
    parseWorkerConfig(JSON.stringify({ ...documentFor(read(current, 'job.json')), ...change }));
  const next = `${major}.${minor + 1}.0`;

  it('is accepted within one minor version, ignoring unknown fields', () => {
    const job = { uid: 'job-1', namespace: 'team', name: 'net', attempt: 3, team: 'a' };
    const parsed = parse({ version: next, elastic: { least: 1 }, job, memory: { recycling: true, offload: true } });
    assert.ok(parsed.ok, parsed.ok ? '' : parsed.problems.join('\n'));
    assert.deepEqual(parsed.ignored.sort(), ['elastic', 'job.team', 'memory.offload']);
    assert.equal(parsed.config.memory.recycling, true);
  });

  it('is rejected with both versions if it has an unsupported value', () => {
    const parsed = parse({ version: next, device: 'tpu' });
    assert.ok(!parsed.ok);
    assert.match(parsed.problems[0] ?? '', /^device: /);
    assert.ok(parsed.problems[1]?.includes(next) && parsed.problems[1].includes(version), parsed.problems[1]);
  });

  it('is rejected with advice if the version skew is larger', () => {
    for (const far of [`${major}.${minor + 2}.0`, `${major + 1}.${minor}.0`, 'x']) {
      const parsed = parse({ version: far, elastic: {} });
      assert.ok(!parsed.ok);
      assert.match(parsed.problems.join(), new RegExp(`^the operator is Hayate ${far} and .* helm upgrade$`));
    }
  });

  it('of the same version must not have unknown fields', () => {
    const parsed = parse({ elastic: {} });
    assert.match(parsed.ok ? '' : parsed.problems.join(), /elastic/);
  });
});
