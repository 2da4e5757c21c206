import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import path from 'node:path';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { SimulatedCluster } from '@hayate/operator/trainingjob/testing/simulated-cluster.ts';
import { fixtures, releases } from './saved-jobs.ts';

for (const release of releases)
  describe(`A running TrainingJob that ${release} has stored`, () => {
    // The simulated cluster has one namespace.
    const text = readFileSync(path.join(fixtures, release, 'running-job.json'), 'utf8');
    const read = () => JSON.parse(text.replaceAll('"namespace": "default"', '"namespace": "n"'));

    it('keeps every field of its spec', () => {
      const { spec } = read().job;
      assert.partialDeepStrictEqual(trainingJobSpec.parse(spec), spec);
    });

    it('keeps its pods, its attempt and its progress under this operator', () => {
      const { job, pods, services, networkPolicies } = read();
      const cluster = new SimulatedCluster(job.spec, job.metadata.name);
      cluster.jobs.replace([job]);
      cluster.pods.replace(pods);
      cluster.services.replace(services);
      cluster.networkPolicies.replace(networkPolicies);
      cluster.nowMs = Date.parse(job.status.startTime) + 60_000;

      cluster.reconcile();
      cluster.nowMs += 60_000;
      cluster.reconcile();

      const podWrites = cluster.writes.filter((write) => /^(create|delete)Pod/.test(write));
      assert.deepEqual([podWrites, cluster.events], [[], []]);
      assert.equal(cluster.podNames.length, 2);
      const { phase, attempt, startTime, credentials, progress } = read().job.status;
      assert.equal(phase, 'Running');
      assert.partialDeepStrictEqual(cluster.status, { phase, attempt, startTime, credentials, progress });
    });
  });
