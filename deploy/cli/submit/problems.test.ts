import assert from 'node:assert/strict';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';
import type { ClusterAccess } from '@hayate/operator/kube/kubeconfig.ts';
import { clusterProblem, parametersProblem, type RejectedObject } from './problems.ts';

const access: ClusterAccess = {
  kubeconfig: '',
  context: 'lab',
  cluster: 'lab-cluster',
  server: 'https://lab:6443/secret',
  namespace: undefined,
};
const moons = { kind: 'TrainingJob', name: 'moons', namespace: 'team' };
const messageFor = (code: number, message: string, causes: string[] = [], attempted: RejectedObject = moons) => {
  const error = new ApiError(code, '', `PATCH /apis/x: ${message}`, {
    causes: causes.map((text) => ({ message: text })),
  });
  return clusterProblem(error, access, attempted).message;
};

describe('clusterProblem', () => {
  it('explains each API error and how to fix it', () => {
    const silent = messageFor(0, 'connect ECONNREFUSED; is the API server up?');
    assert.match(silent, /^the cluster of context lab \(lab:6443\) is unreachable: connect ECONNREFUSED\. Try kubectl/);
    assert.match(
      messageFor(401, 'Unauthorized'),
      /expired\. Run kubectl once to log in: kubectl --context lab --namespace team get trainingjobs$/,
    );
    assert.match(messageFor(403, 'User "u" cannot patch'), /^permission denied in namespace team: User .* role "edit"/);
    assert.match(messageFor(403, 'exceeded quota: jobs=1'), /exceeds the quota of namespace team: exceeded quota/);
    assert.match(messageFor(404, 'namespaces "team" not found'), /kubectl --context lab create namespace team/);
    assert.match(messageFor(404, '404 page not found'), /Hayate is not installed there; docs\/guides\/install\.md/);
    const missingJob = messageFor(404, 'trainingjobs.hayate.dev "moons" not found');
    assert.equal(missingJob, 'namespace team of context lab has no TrainingJob moons');
    assert.equal(messageFor(422, 'bad', ['a is 1', 'b is 2']), 'TrainingJob moons was rejected: a is 1; b is 2');
  });

  it('does not advise a login for an http:// server, which gets no credentials', () => {
    const plain = { ...access, server: 'http://lab:8080' };
    const anonymous = new ApiError(403, '', 'PATCH /apis/x: User "system:anonymous" cannot patch');
    for (const error of [new ApiError(401, '', 'Unauthorized'), anonymous]) {
      const { message } = clusterProblem(error, plain, moons);
      assert.match(message, /an http:\/\/ server gets none.* kubectl config set-cluster lab-cluster --server https:/);
    }
  });

  it('does not advise a login for a certificate that is missing', () => {
    const cause = Object.assign(new Error(), { syscall: 'open' });
    const error = new ApiError(0, 'LoginFailed', 'ca.crt cannot be read', { cause });
    assert.match(clusterProblem(error, access, moons).message, /ca\.crt cannot be read\. Restore that file/);
  });

  it('names no context in a pod that uses its service account', () => {
    const inPod = { ...access, context: undefined, cluster: undefined };
    const immutable = { causes: [{ message: 'training can change only while suspend is true' }] };
    const errors = [
      new ApiError(0, 'Unreachable', 'connect ECONNREFUSED'),
      new ApiError(0, 'LoginFailed', 'the credentials cannot be read'),
      ...[401, 403, 404, 500].map((code) => new ApiError(code, '', 'refused')),
      new ApiError(404, '', 'namespaces "team" not found'),
      new ApiError(404, '', 'trainingjobs.hayate.dev "moons" not found'),
      new ApiError(422, '', 'invalid', immutable),
    ];
    for (const error of errors) assert.doesNotMatch(clusterProblem(error, inPod, moons).message, /context|undefined/);
  });

  it('advises on a rejected spec change depending on whether the job has finished', () => {
    const fixed = ['training can change only while suspend is true'];
    assert.match(
      messageFor(422, 'no', fixed),
      /already exists\. .* delete trainingjob moons\..* suspend it first: kubectl/,
    );
    const ended = messageFor(422, 'no', fixed, { ...moons, phase: 'Failed' });
    assert.match(ended, /^a finished job moons .* already exists; .* delete trainingjob moons$/);
  });
});

describe('parametersProblem', () => {
  const jobWith = (parameters?: object, phase?: string) =>
    ({
      metadata: moons,
      spec: { training: { program: { builtin: 'dpo' }, parameters } },
      status: { phase },
    }) as unknown as TrainingJob;
  const messageOf = (submitted: object | undefined, stored: object, phase?: string) =>
    parametersProblem(jobWith(submitted), jobWith(stored, phase), access)?.message;

  it('names the parameters that only the stored job has, also nested ones', () => {
    const stored = { lora: { rank: 8, alpha: 16 }, packing: false };
    const named =
      /: spec\.training\.parameters\.lora\.alpha, spec\.training\.parameters\.packing\. .* edit trainingjob moons$/;
    assert.match(messageOf({ lora: { rank: 8 } }, stored, 'Suspended')!, named);
    assert.match(messageOf(undefined, stored, 'Succeeded')!, /parameters\.lora, .* delete trainingjob moons$/);
  });

  it('names an emptied mapping that would become null, and a stored null that the operator would refuse', () => {
    assert.match(
      messageOf({ lora: {} }, { lora: null })!,
      /moons would get null in place of \{\}: spec\.training\.parameters\.lora\./,
    );
    assert.match(messageOf({}, { lora: null })!, /has set: spec\.training\.parameters\.lora\. Remove/);
    assert.match(messageOf({ config: { a: 1 } }, { config: { a: 1, b: null } })!, /has set: .*\.config\.b\. Remove/);
  });

  it('accepts the default of parameters, and the nulls that kubectl create has stored', () => {
    assert.equal(messageOf(undefined, {}), undefined);
    assert.equal(messageOf({ lora: { rank: 8 } }, { lora: { rank: 8, alpha: null }, config: null }), undefined);
  });
});
