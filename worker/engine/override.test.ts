import assert from 'node:assert/strict';
import { override } from './override.ts';

describe('override', () => {
  it('restores own and inherited properties, even if the scope throws', () => {
    const target = Object.assign(Object.create({ inherited: 1 }), { own: 2 });
    assert.throws(() => {
      using _ = override(target, { inherited: 3, own: 4 });
      throw new Error(`${target.inherited} ${target.own}`);
    }, /3 4/);
    assert.deepEqual([target.inherited, target.own], [1, 2]);
  });
});
