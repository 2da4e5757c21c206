import assert from 'node:assert/strict';
import { validateTrainingJob } from '@hayate/crds/schema/validate.ts';
import { manifest, Rig } from './rig.ts';

describe('failure policies on the embedded API', () => {
  let rig: Rig;

  beforeEach(async () => {
    rig = await Rig.start();
  });

  afterEach(() => rig.close());

  it("fails a job at its deadline, but ignores another controller's job", async () => {
    await rig.startOperator();
    await rig.apply(manifest('other', { activeDeadlineSeconds: 1, managedBy: 'kueue.x-k8s.io/multikueue' }));
    await rig.apply(manifest('vgg', { activeDeadlineSeconds: 1, managedBy: 'hayate.dev/trainingjob-controller' }));
    await rig.untilPhase('vgg', 'Failed');
    assert.equal(rig.condition('vgg', 'Failed'), 'True DeadlineExceeded');
    await rig.untilPods();
    assert.equal(rig.status('other')?.phase, undefined);
    for (const managedBy of [null, 'example.com/x'])
      await assert.rejects(rig.edit('other', { managedBy }), /immutable/);
  });

  it('avoids a node with a device fault across an operator restart', async () => {
    await rig.startOperator();
    await rig.apply(manifest('vgg'));
    await rig.runAll('vgg', 'vgg-w0-a1', 'vgg-w1-a1');
    await rig.end('vgg-w0-a1', 18);
    await rig.untilPhase('vgg', 'Restarting');
    await rig.stopOperator();
    await rig.startOperator();
    await rig.until('the next attempt', async () => {
      await rig.finishTerminating();
      return rig.podNames().join() === 'vgg-w0-a2,vgg-w1-a1';
    });
    const replacement = rig.pods().find(({ metadata }) => metadata.name === 'vgg-w0-a2');
    assert.match(JSON.stringify(replacement?.spec.affinity), /"NotIn","values":\["local"\]/);
  });

  it('rejects contradictory and ambiguous rules, as the CLI does', async () => {
    const jobWith = (...rules: object[]) => manifest('vgg', { failurePolicy: { rules } });
    const rejects = async (message: RegExp, ...rules: object[]) => {
      await assert.rejects(rig.apply(jobWith(...rules)), message);
      assert.match(JSON.stringify(validateTrainingJob(jobWith(...rules))), message);
    };
    for (const matcher of [{ onExitCodes: [1] }, { onReasons: ['A'] }, { onPodConditions: ['B'] }]) {
      await rejects(/different actions/, { action: 'FailJob', ...matcher }, { action: 'Restart', ...matcher });
    }
    await rejects(/exactly one of/, { action: 'FailJob' });
    await rejects(/exactly one of/, { action: 'FailJob', onExitCodes: [1], onReasons: ['A'] });
    await rig.apply(jobWith({ action: 'FailJob', onExitCodes: [1] }, { action: 'Restart', onExitCodes: [2] }));
  });
});
