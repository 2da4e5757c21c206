import assert from 'node:assert/strict';
import { inheritedWarnings } from './earlier-work.ts';

describe('the warnings that an attempt inherits from its checkpoint', () => {
  const reasons = ['StepsLost', 'EarlierJobUnfinished', 'ValidationOverlap'];
  const history = { warnings: reasons.map((reason) => ({ reason, message: '' })) };
  const inherited = (restored: object) =>
    inheritedWarnings({ history, ...restored } as never).map(({ reason }) => reason);

  it('have no overlap of validation and training, which new settings may have removed', () => {
    assert.deepEqual(inherited({}), ['StepsLost', 'EarlierJobUnfinished']);
  });

  it('have no advice to stop another job', () => {
    assert.deepEqual(inherited({ otherJob: { name: 'job' } }), ['StepsLost']);
  });

  it('are complete if the job only reports its result again', () => {
    assert.deepEqual(inherited({ outcome: {} }), reasons);
  });
});
