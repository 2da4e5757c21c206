import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { PortAllocator } from './port-allocator.ts';

describe('PortAllocator', () => {
  const allocators: PortAllocator[] = [];
  const allocator = (...args: ConstructorParameters<typeof PortAllocator>) => {
    const created = new PortAllocator(...args);
    allocators.push(created);
    return created;
  };
  afterEach(() => {
    for (const each of allocators.splice(0)) each.close();
  });

  it('gives distinct ports within the range to two clusters that start at the same offset', async () => {
    const clusters = [allocator(4990), allocator(4990)];
    const ports = await Promise.all(clusters.flatMap((each) => Array.from({ length: 20 }, () => each.allocate())));
    assert.equal(new Set(ports).size, 40);
    assert.ok(ports.every((port) => port >= 11_000 && port < 16_000));
  });

  it('does not reuse a released port at once', async () => {
    const ports = allocator(process.pid);
    const first = await ports.allocate();
    ports.release(first);
    assert.notEqual(await ports.allocate(), first);
  });

  it('skips a port while it is reserved or has a listener, and reports an exhausted range', async () => {
    const owner = allocator(process.pid);
    const port = await owner.allocate();
    const other = allocator(0, { first: port, count: 1 });
    await assert.rejects(other.allocate(), /all ports from \d+ to \d+ on 127.0.0.1 are in use/);
    const server = createServer().listen(port, '127.0.0.1').unref();
    await once(server, 'listening');
    owner.close();
    await assert.rejects(other.allocate(), /in use/);
    await once(server.close(), 'close');
    assert.equal(await other.allocate(), port);
  });
});
