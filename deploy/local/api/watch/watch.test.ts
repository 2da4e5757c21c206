import assert from 'node:assert/strict';
import { startTestServer, type TestServer, widget, widgetsPath } from '../testing/test-server.ts';

const asTable = { Accept: 'application/json;as=Table;v=v1;g=meta.k8s.io,application/json' };

describe('lists and watches of the embedded API', () => {
  let server: TestServer;
  before(async () => {
    server = await startTestServer({ logEvents: 20, bookmarkMs: 20 });
  });
  after(() => server.api.close());

  it('starts resource versions at the current time, so that those of an earlier run are expired', async () => {
    const { body } = await server.call('GET', widgetsPath);
    assert.ok(Number(body.metadata.resourceVersion) >= Date.parse('2026-01-02T03:04:05.678Z'));
    const lines = await server.watch(`${widgetsPath}?watch=true&resourceVersion=1767000000000`, 1);
    const status = lines[0]?.['object'] as { code: number } | undefined;
    assert.equal(status?.code, 410);
  });

  it('treats a future resource version as expired', async () => {
    const lines = await server.watch(`${widgetsPath}?watch=true&resourceVersion=99999999999999`, 1);
    assert.deepEqual(
      lines.map((line) => line['type']),
      ['ERROR'],
    );
  });

  it('reports compacted history', async () => {
    const { body: before } = await server.call('GET', widgetsPath);
    for (let write = 0; write < 60; write += 1) {
      await server.call('POST', '/api/v1/namespaces/default/configmaps', { metadata: { generateName: 'c-' } });
    }
    const { resourceVersion } = before.metadata;
    const [line] = await server.watch(`${widgetsPath}?watch=true&resourceVersion=${resourceVersion}`, 1);
    const status = line?.['object'] as { code: number; message: string };
    assert.equal(status.code, 410);
    assert.match(status.message, new RegExp(`^too old resource version: ${resourceVersion} \\(\\d+\\)$`));
    const exact = await server.call(
      'GET',
      `${widgetsPath}?resourceVersion=${resourceVersion}&resourceVersionMatch=Exact`,
    );
    assert.equal(exact.code, 501);
  });

  it('ignores the limit of a list, and offers no continue token', async () => {
    for (const name of ['t1', 't2', 't3']) await server.call('POST', widgetsPath, widget(name));
    const { body } = await server.call('GET', `${widgetsPath}?limit=1`);
    assert.deepEqual([body.items.length, Object.keys(body.metadata)], [3, ['resourceVersion']]);
  });

  it('sends bookmarks to an idle watch as other kinds change', async () => {
    const { body: list } = await server.call('GET', widgetsPath);
    const reading = server.watch(
      `${widgetsPath}?watch=true&allowWatchBookmarks=true&resourceVersion=${list.metadata.resourceVersion}`,
      3,
    );
    await server.call('POST', '/api/v1/namespaces/default/configmaps', { metadata: { generateName: 'c-' } });
    const lines = await reading;
    assert.ok(lines.every((line) => line['type'] === 'BOOKMARK'));
    const object = lines.at(-1)?.['object'] as { kind: string; metadata: { resourceVersion: string } };
    assert.equal(object.kind, 'Widget');
    assert.ok(Number(object.metadata.resourceVersion) > Number(list.metadata.resourceVersion));
  });

  it('shows tables, the columns in the first event of a watch only', async () => {
    const { body } = await server.call('GET', widgetsPath, undefined, asTable);
    assert.equal(body.kind, 'Table');
    assert.equal(body.columnDefinitions[0]?.name, 'Name');
    assert.equal(body.rows[0]?.object.kind, 'PartialObjectMetadata');
    const lines = await server.watch(`${widgetsPath}?watch=true`, 2, asTable);
    const tables = lines.map((line) => line['object'] as { columnDefinitions: unknown; rows: unknown[] });
    assert.ok(Array.isArray(tables[0]?.columnDefinitions));
    assert.equal(tables[1]?.columnDefinitions, null);
    assert.equal(tables[1]?.rows.length, 1);
  });

  it('rejects options of a watch that contradict each other', async () => {
    const initial = await server.call('GET', `${widgetsPath}?watch=true&sendInitialEvents=true`);
    assert.equal(initial.code, 422);
    const match = await server.call('GET', `${widgetsPath}?watch=true&resourceVersionMatch=NotOlderThan`);
    assert.equal(match.code, 422);
    assert.equal((await server.call('GET', `${widgetsPath}?watch=true&resourceVersion=x`)).code, 400);
  });
});
