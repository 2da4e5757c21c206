import assert from 'node:assert/strict';
import { availableParallelism, totalmem } from 'node:os';
import { startEmbeddedApi } from './server.ts';

interface Node {
  status: { capacity: Record<string, string>; allocatable: unknown };
}

async function nodeWith(devices?: Record<string, number>): Promise<Node> {
  const api = await startEmbeddedApi({
    crds: [],
    now: () => new Date(),
    ...(devices !== undefined && { devices }),
  });
  try {
    return (await (await fetch(`${api.url}/api/v1/nodes/local`)).json()) as Node;
  } finally {
    await api.close();
  }
}

describe('the node of an embedded API', () => {
  it('reports processors, memory and devices, from which kubectl describe computes shares', async () => {
    const { status } = await nodeWith({ 'nvidia.com/gpu': 2 });
    const { cpu, memory, ...devices } = status.capacity;
    assert.equal(Number(cpu), availableParallelism());
    assert.equal(Number(memory), totalmem());
    assert.deepEqual(devices, { 'nvidia.com/gpu': '2' });
    assert.deepEqual(status.allocatable, status.capacity);
  });

  it('has no devices if the machine has none', async () => {
    assert.deepEqual(Object.keys((await nodeWith()).status.capacity), ['cpu', 'memory']);
  });
});
