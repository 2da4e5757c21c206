import assert from 'node:assert/strict';
import { connect, type Socket } from 'node:net';
import { startTestServer, type TestServer, widget, widgetsPath } from '../testing/test-server.ts';

const maps = '/api/v1/namespaces/default/configmaps';
const map = (name: string, data: object = {}): object => ({ metadata: { name }, data });

describe('request limits of the embedded API', () => {
  let server: TestServer;
  const started = async (...limits: Parameters<typeof startTestServer>): Promise<TestServer> => {
    server = await startTestServer(...limits);
    return server;
  };
  afterEach(() => server.api.close());

  const patch = (path: string, operations: object[]) =>
    server.call('PATCH', path, operations, { 'Content-Type': 'application/json-patch+json' });

  it('reject a JSON patch that doubles an object 30 times or has over 10,000 operations', async () => {
    await started();
    await server.call('POST', maps, map('a', { x: 'y'.repeat(100) }));
    const copies = Array.from({ length: 30 }, (_, n) => ({ op: 'copy', from: '/data', path: `/data/c${n}` }));
    const doubled = await patch(`${maps}/a`, copies);
    assert.equal(doubled.code, 422);
    assert.match(doubled.body.message, /the copies of this patch add more than 3145728 bytes/);
    const many = Array.from({ length: 10_001 }, () => ({ op: 'test', path: '/kind', value: 'ConfigMap' }));
    assert.equal((await patch(`${maps}/a`, many)).code, 413);
    assert.deepEqual(Object.keys((await server.call('GET', `${maps}/a`)).body.data), ['x']);
  });

  it('reject patches that nest an object too deeply', async () => {
    await started();
    await server.call('POST', maps, map('a'));
    let nested = {};
    for (let level = 0; level < 100; level += 1) nested = { n: nested };
    const wanted = [{ op: 'add', path: '/metadata/deep', value: nested }];
    const inside = [...wanted, { op: 'copy', from: '/metadata/deep', path: `/metadata/deep${'/n'.repeat(100)}/n` }];
    assert.equal((await patch(`${maps}/a`, inside)).code, 422);
  });

  it('reject objects above 1.5 MiB from any kind of write', async () => {
    await started();
    const half = 'x'.repeat(900_000);
    assert.equal((await server.call('POST', maps, map('large', { a: half, b: half }))).code, 413);
    assert.equal((await server.call('POST', maps, map('growing', { a: half }))).code, 201);
    assert.equal((await server.merge(`${maps}/growing`, { data: { b: half } })).code, 413);
    assert.deepEqual(Object.keys((await server.call('GET', `${maps}/growing`)).body.data), ['a']);
  });

  it('reject writes to a full store until objects are deleted', async () => {
    await started({ storedBytes: 200_000 });
    const data = { a: 'x'.repeat(50_000) };
    const codes: number[] = [];
    for (let n = 0; n < 5; n += 1) codes.push((await server.call('POST', maps, map(`m${n}`, data))).code);
    assert.deepEqual([codes[0], codes.at(-1)], [201, 500]);
    assert.equal((await server.call('DELETE', `${maps}/m0`)).code, 200);
    assert.equal((await server.call('POST', maps, map('again', data))).code, 201);
  });

  it('time out an expensive request without storing anything', async () => {
    await started({ workMs: 2 });
    const labels = Object.fromEntries(Array.from({ length: 100_000 }, (_, n) => [`k${n}`, 'v']));
    const { code, body } = await server.call('POST', maps, { metadata: { name: 'busy', labels } });
    assert.equal(code, 504);
    assert.equal(body.reason, 'Timeout');
    assert.equal((await server.call('GET', `${maps}/busy`)).code, 404);
  });

  it('truncate warnings about unknown fields that do not fit in a header', async () => {
    await started();
    const unknown = Object.fromEntries(Array.from({ length: 5000 }, (_, n) => [`é\n"${n}`, 1]));
    const { code, headers } = await server.call('POST', widgetsPath, widget('w', unknown));
    assert.equal(code, 201);
    const warning = headers.get('warning') ?? '';
    assert.ok(warning.startsWith(String.raw`299 - "unknown field \"spec.??\"0\""`), warning.slice(0, 60));
    assert.ok(warning.length < 8192);
  });

  const open = (text: string): Promise<Socket> =>
    new Promise((resolve) => {
      const socket = connect(server.api.port, '127.0.0.1', () => {
        socket.write(text);
        resolve(socket);
      });
      socket.on('error', () => {}).on('data', () => {});
    });
  /** Resolves once the server has closed `count` sockets. */
  const closed = (sockets: readonly Socket[], count: number): Promise<void> =>
    new Promise((resolve) => {
      const check = (): void => {
        if (sockets.filter((socket) => socket.closed).length >= count) resolve();
      };
      for (const socket of sockets) socket.once('close', check);
      check();
    });

  it('evict the oldest unauthenticated connections', async () => {
    await started({ unauthenticated: 5 });
    const unauthenticated = await Promise.all(Array.from({ length: 30 }, () => open('GET / HTTP/1.1\r\nX: ')));
    await closed(unauthenticated, 25);
    assert.equal((await server.call('GET', maps)).code, 200);
    for (const socket of unauthenticated) socket.destroy();
  });

  it('evict the oldest watches', async () => {
    await started({ clients: 5 });
    const { pathname } = new URL(server.api.url);
    const request = `GET ${pathname}${maps}?watch=1 HTTP/1.1\r\nHost: 127.0.0.1:${server.api.port}\r\n\r\n`;
    const watches: Socket[] = [];
    for (let n = 0; n < 20; n += 1) watches.push(await open(request));
    await closed(watches, 15);
    assert.equal((await server.call('GET', maps)).code, 200);
    for (const socket of watches) socket.destroy();
  });

  it('allow one request at a time per connection', async () => {
    await started();
    const { pathname } = new URL(server.api.url);
    const request = `GET ${pathname}${maps} HTTP/1.1\r\nHost: 127.0.0.1:${server.api.port}\r\n\r\n`;
    await closed([await open(request.repeat(100))], 1);
    assert.equal((await server.call('GET', maps)).code, 200);
  });
});
