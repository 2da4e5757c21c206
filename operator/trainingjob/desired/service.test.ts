import assert from 'node:assert/strict';
import { SimulatedCluster } from '../testing/simulated-cluster.ts';
import { desiredService, serviceRepair } from './service.ts';

describe('the Service of a job', () => {
  it('declares the protocols by which a service mesh passes the traffic through', () => {
    assert.deepEqual(
      desiredService(new SimulatedCluster().observe()!.job!).spec.ports?.map((each) => [
        each.name,
        each.appProtocol,
        each.port,
      ]),
      [
        ['tls-control', 'tls', 29_600],
        ['http-metrics', 'http', 9464],
        ['tcp-all-reduce-0', 'tcp', 29_601],
      ],
    );
  });

  it('leaves the IP family to the cluster', () => {
    const job = new SimulatedCluster().observe()!.job!;
    const service = desiredService(job);
    assert.doesNotMatch(JSON.stringify(service), /ipFamil/);
    const spec = { ...service.spec, ipFamilies: ['IPv6'], ipFamilyPolicy: 'SingleStack' };
    assert.equal(serviceRepair({ ...service, spec }, job), undefined);
  });
});
