import assert from 'node:assert/strict';
import { LastList } from './last-list.ts';

describe('the last list', () => {
  it('is serialized once per key', () => {
    const last = new LastList(60_000);
    let made = 0;
    const ask = (key: string) =>
      last.bytes(key, () => {
        made += 1;
        return { items: [made] };
      });
    const first = ask('/pods version 1');
    for (let client = 0; client < 300; client += 1) assert.equal(ask('/pods version 1'), first);
    assert.equal(String(first), '{"items":[1]}');
    assert.equal(String(ask('/pods version 2')), '{"items":[2]}');
  });
});
