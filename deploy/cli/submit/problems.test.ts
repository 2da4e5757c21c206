import assert from 'node:assert/strict';
import { ApiError } from '@hayate/operator/kube/errors.ts';
import { type Attempted, clusterProblem } from './problems.ts';

const access = { kubeconfig: '', context: 'lab', server: 'https://lab:6443/secret', namespace: undefined };
const moons = { kind: 'TrainingJob', name: 'moons', namespace: 'team' };
const sentence = (code: number, message: string, causes: string[] = [], attempted: Attempted = moons) => {
  const error = new ApiError(code, '', `PATCH /apis/x: ${message}`, {
    causes: causes.map((text) => ({ message: text })),
  });
  return clusterProblem(error, access, attempted).message;
};

describe('what a cluster refuses', () => {
  it('is said with what to do about it', () => {
    const silent = sentence(0, 'connect ECONNREFUSED; is the API server up?');
    assert.match(
      silent,
      /^the cluster of context lab \(lab:6443\) does not answer: connect ECONNREFUSED\. Try kubectl/,
    );
    assert.match(sentence(401, 'Unauthorized'), /log in again$/);
    assert.match(sentence(403, 'User "u" cannot patch'), /^you may not do this in namespace team: User .* role "edit"/);
    assert.match(sentence(403, 'exceeded quota: jobs=1'), /does not fit into namespace team: exceeded quota/);
    assert.match(sentence(404, 'namespaces "team" not found'), /kubectl --context lab create namespace team/);
    assert.match(sentence(404, '404 page not found'), /Hayate is not installed there; docs\/install\.md/);
    assert.equal(sentence(422, 'bad', ['a is 1', 'b is 2']), 'TrainingJob moons was refused: a is 1; b is 2');
  });

  it('is a change of a job that is not suspended: what helps depends on whether it still runs', () => {
    const fixed = ['training can change only while suspend is true'];
    assert.match(
      sentence(422, 'no', fixed),
      /is there already\. .* delete trainingjob moons\..* suspend it first: kubectl/,
    );
    const ended = sentence(422, 'no', fixed, { ...moons, phase: 'Failed' });
    assert.match(ended, /^a finished job moons .* is there already; .* delete trainingjob moons$/);
  });
});
