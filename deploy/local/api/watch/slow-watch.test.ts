import assert from 'node:assert/strict';
import type { Backend } from '../backend.ts';
import { resourceTypes } from '../kinds/resources.ts';
import { Store } from '../store.ts';
import { planWatch, startWatch, type WatchLine } from './watch.ts';

/** Watches ConfigMaps with a client that reads only on demand. */
function slowWatch(query: string) {
  const limits = { logEvents: 10, logBytes: 1_000_000, storedBytes: 1_000_000 };
  const backend: Backend = {
    store: new Store(100, limits),
    types: resourceTypes([]),
    now: () => new Date(),
    warningsOf: () => [],
  };
  const type = backend.types.find((t) => t.plural === 'configmaps');
  assert.ok(type);
  const put = (name: string): void => {
    backend.store.put('configmaps', { apiVersion: 'v1', kind: 'ConfigMap', metadata: { name, uid: name } });
  };
  for (const name of ['a', 'b', 'c']) put(name);
  const seen: string[] = [];
  let ended = false;
  const sink = {
    write: (line: WatchLine) => {
      const name = 'object' in line ? line.object.metadata.name : '';
      seen.push(`${line.type} ${name}`.trim());
      return false;
    },
    end: () => {
      ended = true;
    },
  };
  const target = { type, namespace: undefined, name: undefined, subresource: undefined };
  const watch = startWatch(backend, target, planWatch(target, new URLSearchParams(query)), sink, 60_000);
  return { put, seen, watch, hasEnded: () => ended };
}

describe('A watch whose client reads slowly', () => {
  it('receives events in order, with backpressure', () => {
    const { put, seen, watch } = slowWatch(
      'allowWatchBookmarks=1&sendInitialEvents=1&resourceVersionMatch=NotOlderThan',
    );
    put('d');
    assert.deepEqual(seen, ['ADDED a']);
    for (let reads = 0; reads < 4; reads += 1) watch.resume();
    assert.deepEqual(seen, ['ADDED a', 'ADDED b', 'ADDED c', 'BOOKMARK', 'ADDED d']);
    put('d');
    assert.equal(seen.at(-1), 'ADDED d', 'it has not read that yet');
    watch.resume();
    assert.equal(seen.at(-1), 'MODIFIED d');
    watch.stop();
  });

  it('ends with 410 once its position is compacted', () => {
    const { put, seen, hasEnded } = slowWatch('');
    for (let writes = 0; writes < 30; writes += 1) put('d');
    assert.deepEqual(seen, ['ADDED a', 'ERROR']);
    assert.ok(hasEnded());
  });
});
