import assert from 'node:assert/strict';
import { SimulatedCluster } from '../testing/simulated-cluster.ts';
import { desiredService, serviceRepair } from './service.ts';

describe('the Service of a job', () => {
  it('leaves the IP family to the cluster', () => {
    const job = new SimulatedCluster().observe()!.job!;
    const service = desiredService(job);
    assert.doesNotMatch(JSON.stringify(service), /ipFamil/);
    const spec = { ...service.spec, ipFamilies: ['IPv6'], ipFamilyPolicy: 'SingleStack' };
    assert.equal(serviceRepair({ ...service, spec }, job), undefined);
  });
});
