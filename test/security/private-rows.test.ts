import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import path from 'node:path';
import { createScope, withScope } from '../../worker/data/scope.ts';
import { DataServer } from '../../worker/data/testing/data-server.ts';
import { loadBuiltin } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';
import { terminationText } from '../../worker/rank/termination.ts';
import { createJob, freshCluster, isFinished, mnistJob, waitForJob } from '../e2e/local-cluster.ts';
import { type BadFile, mark, writeBadFiles } from './bad-rows.ts';

const marked = new RegExp(mark);

/** Runs a job on each file, and searches all that people without access to the data can read. */
async function assertJobsKeepRowsPrivate(files: readonly BadFile[]): Promise<void> {
  const cluster = await freshCluster();
  try {
    for (const [at, { kind, program, parameters }] of files.entries()) {
      const training = { program: { builtin: program }, parameters, globalBatchSize: 1, steps: 1 };
      const spec = { workers: { replicas: 1 }, training, failurePolicy: { maxRestarts: 0 } };
      await createJob(cluster, mnistJob(`job-${at}`, spec));
      const { status } = await waitForJob(cluster, `job-${at}`, isFinished, 300_000);
      assert.ok(status?.failures?.[0]?.message.includes(path.basename(String(parameters['data']))), kind);
    }
    const [, api] = /server: (\S+)/.exec(readFileSync(cluster.kubeconfigPath, 'utf8'))!;
    for (const list of ['api/v1/events', 'api/v1/pods', 'apis/hayate.dev/v1alpha1/trainingjobs']) {
      const text = await (await fetch(`${api}/${list}`)).text();
      assert.match(text, /rows-\d+\./);
      assert.doesNotMatch(text, marked);
    }
    const operatorLog = readFileSync(path.join(cluster.directory, 'cluster.log'), 'utf8');
    assert.match(operatorLog, /rows-\d+\./);
    assert.doesNotMatch(operatorLog, marked);
  } finally {
    await cluster.remove();
  }
}

describe('a bad row', function () {
  this.timeout(1_800_000);
  let server: DataServer;
  let files: BadFile[];
  before(async () => {
    server = await DataServer.start();
    files = writeBadFiles(server);
  });
  after(() => server.close());

  it('of any kind is quoted by the error at most, and not by the termination message', async () => {
    let quotingErrors = 0;
    for (const { kind, program: name, parameters: given } of files) {
      const program = await loadBuiltin(name);
      const scope = createScope();
      scope.host = { ...scope.host, env: { HAYATE_TOKEN_CACHE: server.path('cache') } };
      const open = async () => await program.data({ parameters: parseParameters(program, given) } as never);
      const { code, message } = await withScope(scope, open).then(
        () => assert.fail(`${name} accepts ${kind}`),
        (error: Error & { code: string }) => error,
      );
      assert.equal(code, 'badData', `${kind}: ${message}`);
      const published = terminationText({ class: 'program', reason: 'BadData', message }, 0);
      assert.match(published, /rows-\d+\./, kind);
      assert.doesNotMatch(published, marked);
      if (marked.test(message)) quotingErrors++;
    }
    assert.ok(quotingErrors > files.length / 2, `${quotingErrors} of ${files.length}`);
  });

  it("is in no status, event or operator's log of any program @e2e", async () => {
    const kinds = ['a null answer', 'a missing side', 'no label', 'a path instead of an image'];
    await assertJobsKeepRowsPrivate(files.filter(({ kind }) => kinds.includes(kind)));
  });

  it("of any kind is in no status, event or operator's log @long", () => assertJobsKeepRowsPrivate(files));
});
