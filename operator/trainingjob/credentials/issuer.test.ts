import assert from 'node:assert/strict';
import { ApiError } from '../../kube/errors.ts';
import { runningCluster, SimulatedCluster } from '../testing/simulated-cluster.ts';
import { CredentialsIssuer } from './issuer.ts';

const request = new SimulatedCluster().plan()!.credentialsRequest!;

describe('CredentialsIssuer', () => {
  it('retries with the same Secret after a lost response', async () => {
    const names: string[] = [];
    const errors = [new ApiError(0, 'Timeout', 'timeout'), new ApiError(409, 'AlreadyExists', 'exists')];
    const issuer = new CredentialsIssuer({
      create: (_, { metadata }) => Promise.reject(errors[names.push(metadata.name) - 1]),
    });
    await assert.rejects(issuer.ensure('n/vgg', request), /timeout/);
    const { secretName } = await issuer.ensure('n/vgg', request);
    assert.deepEqual(names, [secretName, secretName]);
  });

  it('blocks the first attempt on a full quota, but not a restart', async () => {
    const issuer = new CredentialsIssuer({
      create: () => Promise.reject(new ApiError(403, 'Forbidden', 'exceeded quota')),
    });
    await assert.rejects(issuer.ensure('n/vgg', request), /exceeded quota/);
    const reusable = { secretName: 'vgg-tls-1', certificateSha256: 'digest', statusToken: 'token' };
    assert.deepEqual(await issuer.ensure('n/vgg', { ...request, reusable }), reusable);
  });

  it('gives each job a status token of its own, also a job whose Secret an operator of 0.7 has created', async () => {
    const exists = new ApiError(409, 'AlreadyExists', 'exists');
    const issuer = new CredentialsIssuer({ create: () => Promise.reject(exists) });
    const reusable = { secretName: 'vgg-tls-1', certificateSha256: 'digest' };
    const upgraded = await issuer.ensure('n/vgg', { ...request, reusable });
    const created = await issuer.ensure('n/other', request);
    assert.equal(upgraded.secretName, 'vgg-tls-1');
    for (const { statusToken } of [upgraded, created]) assert.match(statusToken!, /^[0-9a-f]{32}$/);
    assert.notEqual(upgraded.statusToken, created.statusToken);
  });

  it('is not called for a running job', () => {
    assert.equal(runningCluster().plan()?.credentialsRequest, undefined);
  });

  it('is called again if the status loses its credentials before all pods exist', () => {
    const cluster = new SimulatedCluster();
    cluster.reconcileOnce();
    delete cluster.status.credentials;
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
    assert.equal(cluster.status.restarts?.counted, 0);
  });
});
