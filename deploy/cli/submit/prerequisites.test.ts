import assert from 'node:assert/strict';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';
import { type S3Server, startS3Server } from '@hayate/worker/io/storage/testing/s3-server.ts';
import type { Configuration } from '../manifest.ts';
import { checkPrerequisites } from './prerequisites.ts';

function jobWith(directory: string): TrainingJob {
  const containers = [{ name: 'worker', envFrom: [{ secretRef: { name: 's3' } }] }];
  const spec = { workers: { template: { spec: { containers } } }, checkpoint: { directory } };
  return { metadata: { name: 'chat', namespace: 'team' }, spec } as unknown as TrainingJob;
}

const secret = (stringData: Record<string, string>, namespace = 'team') =>
  ({ kind: 'Secret', metadata: { name: 's3', namespace }, stringData }) as Configuration;

/** A cluster that answers every request with this status. */
const answering = (code: number, reason: string) => ({
  get: () => Promise.reject(new ApiError(code, reason, `secrets "s3": ${reason}`)),
});

describe('the prerequisites of a submitted job', () => {
  it('include its Secret, in its own namespace', async () => {
    const { problems } = await checkPrerequisites([jobWith('/a')], [secret({}, 'other')], answering(404, 'NotFound'));
    assert.match(problems.join(), /^chat: secret "s3" not found in namespace team/);
  });

  it('are reported as unchecked for a user who may not read Secrets', async () => {
    const { problems, notices } = await checkPrerequisites([jobWith('/a')], [], answering(403, 'Forbidden'));
    assert.deepEqual(problems, []);
    assert.match(notices.join(), /were not checked: .*Forbidden/);
  });

  it("do not send a key to AWS that may be for the endpoint in the cluster's job defaults", async () => {
    const given = [secret({ AWS_ACCESS_KEY_ID: 'minio' })];
    const { notices } = await checkPrerequisites([jobWith('s3://models')], given, answering(404, 'NotFound'));
    assert.match(notices.join(), /does not name its endpoint/);
  });
});

describe('the bucket of a submitted job @e2e', function () {
  this.timeout(600_000);
  let server: S3Server;
  before(async () => void (server = await startS3Server()));
  after(() => server.close());
  const check = (directory: string, changes = {}) =>
    checkPrerequisites([jobWith(directory)], [secret({ ...server.env, ...changes })], answering(404, 'NotFound'));

  it('is accepted if it exists', async () => {
    assert.deepEqual(await check(`${server.url}/jobs`), { problems: [], notices: [] });
  });

  it('is accepted if the keys end with a line break, as in a Secret that was made from files', async () => {
    const { AWS_ACCESS_KEY_ID: id, AWS_SECRET_ACCESS_KEY: key } = server.env;
    const keys = { AWS_ACCESS_KEY_ID: `${id}\n`, AWS_SECRET_ACCESS_KEY: `${key}\n`, AWS_SESSION_TOKEN: '\n' };
    assert.deepEqual(await check(`${server.url}/jobs`, keys), { problems: [], notices: [] });
  });

  it('is refused if it is missing, or if the keys are wrong', async () => {
    assert.match((await check('s3://modles/jobs')).problems.join(), /NoSuchBucket.*create the bucket/);
    const wrongKey = await check(server.url, { AWS_SECRET_ACCESS_KEY: 'wrong' });
    assert.match(wrongKey.problems.join(), /SignatureDoesNotMatch.*AWS_SECRET_ACCESS_KEY/);
  });

  it('is not refused if only the cluster can reach it', async () => {
    const { problems, notices } = await check(server.url, { AWS_ENDPOINT_URL: 'http://127.0.0.1:1' });
    assert.deepEqual(problems, []);
    assert.match(notices.join(), /this machine cannot list it/);
  });
});
