import assert from 'node:assert/strict';
import { discardingTemplate } from '@hayate/operator/trainingjob/testing/simulated-cluster.ts';
import { chart } from '../../chart/helm.ts';
import { createJob, mnistJob } from '../../e2e/local-cluster.ts';
import {
  apply,
  applySmallProgram,
  client,
  dist,
  install,
  jobUntil,
  kubectl,
  operatorNamespace,
  restrictedNamespace,
  run,
  smallProgram,
} from '../kubernetes.ts';

describe('A Helm installation', () => {
  it('passes helm test', () => run('helm', ['test', 'hayate', '--namespace', operatorNamespace, '--logs']));

  it('can be namespace-scoped without API warnings', async () => {
    await apply(restrictedNamespace('team-a'));
    const values = 'images.registry=localhost,scope=namespace,networkPolicies.enabled=true';
    const objects = await run('helm', ['template', 'hayate', chart, '--namespace=team-a', '--set', values]);
    await run('kubectl', ['apply', '--dry-run=server', '--warnings-as-errors', '--filename=-'], objects);
  });

  it('can be upgraded, uninstalled and reinstalled from install.yaml without affecting a running job', async () => {
    await applySmallProgram();
    const training = { program: smallProgram, parameters: { batchMs: 200 }, globalBatchSize: 8, steps: 1_000_000 };
    await createJob(
      { client },
      mnistJob('untouched', { workers: { replicas: 2, template: discardingTemplate }, training }),
    );
    const { progress: before } = await jobUntil('untouched', ({ progress }) => (progress?.step ?? 0) > 0);
    const pods = () =>
      kubectl('get', 'pods', '--selector=hayate.dev/job=untouched', '--output=jsonpath={.items[*].metadata.uid}');
    const uids = await pods();

    await install('--set', 'operator.logLevel=debug');
    assert.equal(await pods(), uids);
    await run('helm', ['uninstall', 'hayate', '--namespace', operatorNamespace, '--wait']);
    assert.equal(await pods(), uids);
    await kubectl('apply', '--server-side', '--force-conflicts', `--filename=${dist}/install.yaml`);
    await kubectl('rollout', 'status', 'deployment/hayate-operator', '--namespace', operatorNamespace);
    await install('--take-ownership', '--force-conflicts');
    // The new operator resumes progress updates.
    await jobUntil('untouched', ({ progress }) => (progress?.time ?? '') > (before?.time ?? ''));
    assert.equal(await pods(), uids);
  });
});
