import assert from 'node:assert/strict';
import { isNewer, isVersion } from './version.ts';

describe('isNewer', () => {
  it('orders versions as Semantic Versioning does', () => {
    const ascending = ['0.9.0', '0.9.2', '0.9.10', '0.10.0-rc.2', '0.10.0-rc.10', '0.10.0', '1.0.0'];
    for (const [i, a] of ascending.entries()) {
      assert.ok(isVersion(a));
      for (const [j, b] of ascending.entries()) assert.equal(isNewer(a, b), i > j, `${a} and ${b}`);
    }
  });
});
