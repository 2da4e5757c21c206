import assert from 'node:assert/strict';
import { encodeWorkerConfig, parseRank, parseWorkerConfig, type WorkerConfig } from './worker-config.ts';

const document = {
  job: { uid: 'u', namespace: 'n', name: 'j', attempt: 1 },
  rank: 0,
  worldSize: 3,
  processesPerWorker: 1,
  peers: 'j-w{worker}.j.n.svc:29600',
  device: 'cpu',
  training: {
    program: { builtin: 'mnist' },
    globalBatchSize: 1024,
    steps: 10,
    seed: 1,
    parameters: {},
    precision: 'Float32',
  },
  communication: {
    order: 'Priority',
    algorithm: 'Auto',
    transport: 'Auto',
    port: 29_600,
    heartbeatTimeoutSeconds: 30,
    timeoutSeconds: 5,
  },
  memory: { recycling: true, sharding: 'Auto' },
  checkpoint: { everySteps: 5, everySeconds: 1800, keep: 2, directory: 'checkpoints' },
  startupSeconds: 5,
} as const;

const peersOf = (change: Partial<WorkerConfig> | { peers: string }): string[] => {
  const parsed = parseWorkerConfig(encodeWorkerConfig({ ...document, training: { ...document.training }, ...change }));
  return parsed.ok ? parsed.config.peers : parsed.problems;
};

describe('encodeWorkerConfig', () => {
  it('leaves the kubelet no dollar sign to expand, and is still JSON', () => {
    const parameters = { '$(KEY)': ['$', '$$x^2$$', '$(NAME)', '\\$', '\\u0024'] };
    const text = encodeWorkerConfig({ ...document, training: { ...document.training, parameters } });
    assert.ok(!text.includes('$'), text);
    assert.deepEqual(JSON.parse(text).training.parameters, parameters);
  });
});

describe('worker peers', () => {
  it('are an address pattern or a list', () => {
    assert.deepEqual(peersOf({ worldSize: 2 }), ['j-w0.j.n.svc:29600', 'j-w1.j.n.svc:29600']);
    assert.deepEqual(peersOf({ worldSize: 2, peers: ['a:1', 'b:2'] }), ['a:1', 'b:2']);
  });

  it('keep the config size independent of the world size', () => {
    const bytes = (worldSize: number) => encodeWorkerConfig({ ...document, worldSize }).length;
    assert.equal(bytes(1024) - bytes(1), 3);
    assert.equal(peersOf({ worldSize: 1024 }).at(-1), 'j-w1023.j.n.svc:29600');
  });

  it('need one unique address per worker', () => {
    assert.deepEqual(peersOf({ worldSize: 4, peers: ['a:1', 'b:2'] }), ['peers: 2 addresses for 4 workers']);
    const [problem] = peersOf({ worldSize: 2, peers: 'a:1' });
    assert.match(problem ?? '', /^peers: a:1 is the address of several workers; .*\{worker\}/);
  });

  it('have one entry per worker, regardless of processesPerWorker', () => {
    const peers = 'j-w{worker}.j.n.svc:29600';
    const nodes = { worldSize: 16, processesPerWorker: 8, peers };
    assert.deepEqual(peersOf(nodes), ['j-w0.j.n.svc:29600', 'j-w1.j.n.svc:29600']);
    assert.deepEqual(peersOf({ ...nodes, worldSize: 12, training: { ...document.training, globalBatchSize: 12 } }), [
      'worldSize: 12 is not a multiple of processesPerWorker 8',
    ]);
  });
});

describe('the rank of a process', () => {
  it("is its worker's first rank plus the local rank", () => {
    const nodes = { ...document, worldSize: 16, processesPerWorker: 8, rank: 8, peers: 'w{worker}:1' };
    const text = encodeWorkerConfig({ ...nodes, training: { ...document.training } });
    const rankOf = (process?: number) => {
      const parsed = parseWorkerConfig(text, process);
      return parsed.ok ? parsed.config.rank : parsed.problems;
    };
    assert.deepEqual([rankOf(), rankOf(0), rankOf(7)], [8, 8, 15]);
  });

  it("is its worker's rank if processesPerWorker is omitted", () => {
    const { processesPerWorker: _, ...older } = document;
    const parsed = parseWorkerConfig(
      JSON.stringify({ ...older, rank: 2, training: { ...document.training, globalBatchSize: 9 } }),
    );
    assert.ok(parsed.ok);
    assert.deepEqual([parsed.config.rank, parsed.config.processesPerWorker], [2, 1]);
  });
});

describe('parseRank', () => {
  it('returns the rank from a config of any version, or undefined if it has none', () => {
    assert.equal(parseRank('{"version":"9.9.9","rank":7,"new":1}'), 7);
    for (const text of ['', 'null', '{', '{"rank":"7"}', '{"rank":-1}']) assert.equal(parseRank(text), undefined, text);
  });
});
