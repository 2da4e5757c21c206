import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import * as fc from 'fast-check';
import { outputBytes, planTraining } from '../../../compile/build.ts';
import type { Graph, ValueId } from '../../../graph/graph.ts';
import type { Event } from '../../../memory/event.ts';
import { definedBy } from '../../../memory/lifetimes.ts';
import { RefCounts } from '../../../memory/ref-counts.ts';
import { carriedBy } from '../../../memory/simulate.ts';
import { loadBuiltin } from '../../../program/load.ts';
import { parseParameters } from '../../../program/parameters.ts';
import { compileProgram, type Program } from '../../testing/emulated-gpu/program.ts';

/**
 * Allocator state after a command. `calls` counts driver calls, and `handles` and `chunks` count outstanding driver
 * resources. The other fields are in bytes.
 */
interface AllocatorState {
  answer: number;
  calls: number;
  taken: number;
  usable: number;
  handles: number;
  chunks: number;
  addresses: number;
  inUse: number;
  peak: number;
  reserved: number;
}

const fields = 'answer calls taken usable handles chunks addresses inUse peak reserved'.split(' ');
const gib = 2 ** 30;
const rounded = (bytes: number) => Math.ceil(bytes / 512) * 512;

/** Allocates a buffer. */
interface Take {
  take: number;
}
/** Frees a live buffer. */
interface Give {
  give: number;
}

describe('custom GPU allocator @native', () => {
  let program: Program;

  before(async function () {
    this.timeout(120_000);
    const own = ['gpu/memory/memory', 'gpu/memory/range', 'gpu/memory/best_fit', 'gpu/cuda_driver'];
    const checks = ['-fsanitize=undefined', '-fno-sanitize-recover=undefined', '-D_GLIBCXX_ASSERTIONS'];
    program = await compileProgram('gpu-memory', own, ['-Wall', ...checks]);
  });
  after(async () => program?.remove());

  const follow = (commands: readonly string[]): AllocatorState[] => {
    const input = `${commands.join('\n')}\n`;
    const options = { input, encoding: 'utf8', maxBuffer: 1 << 26 } as const;
    const { status, stdout, stderr } = spawnSync(program.file, options);
    assert.equal(status, 0, stderr);
    const rows = stdout.trimEnd().split('\n');
    assert.equal(rows.length, commands.length);
    return rows.map((row) => Object.fromEntries(row.split(' ').map((text, at) => [fields[at], Number(text)])) as never);
  };

  const someBytes = fc.oneof(
    fc.integer({ min: 1, max: 4096 }),
    fc.integer({ min: 1, max: 8 << 20 }),
    fc.integer({ min: 1, max: 200 << 20 }),
  );
  const someOrders = fc.array(
    fc.oneof(
      { weight: 3, arbitrary: fc.record({ take: someBytes }) },
      { weight: 2, arbitrary: fc.record({ give: fc.nat() }) },
    ),
    { minLength: 1, maxLength: 120 },
  );

  /** Converts operations into test program commands with buffer ids. */
  const withNumbers = (commands: readonly (Take | Give)[]): string[] => {
    const live: number[] = [];
    let taken = 0;
    const lines = commands.flatMap((order) => {
      if ('take' in order) {
        live.push(taken++);
        return [`take ${order.take}`];
      }
      return live.length === 0 ? [] : [`give ${live.splice(order.give % live.length, 1)[0]}`];
    });
    return [...lines, ...live.map((number) => `give ${number}`)];
  };

  it('allocates disjoint buffers and returns all memory to the driver', () => {
    fc.assert(
      fc.property(someOrders, (commands) => {
        const lines = withNumbers(commands);
        const rows = follow([`gpu ${141 * gib}`, ...lines, 'trim', 'end']).slice(1);
        const buffers: { start: number; bytes: number }[] = [];
        const live = new Set<{ start: number; bytes: number }>();
        lines.forEach((line, at) => {
          const { answer, taken, usable, reserved, handles, inUse } = rows[at] as AllocatorState;
          const [what, number] = line.split(' ') as [string, string];
          if (what === 'take') {
            const buffer = { start: answer, bytes: Number(number) };
            assert.equal(buffer.start % 512, 0);
            for (const { start, bytes } of live) {
              assert.ok(
                start + bytes <= buffer.start || buffer.start + buffer.bytes <= start,
                `${line} overlaps another buffer`,
              );
            }
            assert.ok(buffer.start + buffer.bytes <= usable);
            buffers.push(buffer);
            live.add(buffer);
          } else live.delete(buffers[Number(number)] as never);
          assert.equal(
            inUse,
            [...live].reduce((sum, { bytes }) => sum + rounded(bytes), 0),
          );
          assert.deepEqual([usable, reserved, handles], [taken, taken, 0]);
        });
        const [trimmed, ended] = rows.slice(-2) as [AllocatorState, AllocatorState];
        assert.deepEqual([trimmed.taken, trimmed.chunks, trimmed.inUse], [0, 0, 0]);
        assert.deepEqual([ended.answer, ended.addresses], [1, 0]);
      }),
      { numRuns: 60 },
    );
  });

  it('reports out of memory and stays usable', () => {
    const rows = follow([
      `gpu ${100 << 20}`,
      `take ${60 << 20}`,
      `take ${50 << 20}`,
      `take ${39 << 20}`,
      'give 0',
      'end',
    ]);
    assert.deepEqual(
      rows.slice(1, 4).map(({ answer }) => answer),
      [0, -1, 60 << 20],
    );
    // The last chunk shrinks, because a full 8 MiB would not fit.
    assert.equal(rows[3]?.taken, 100 << 20);
    assert.equal(rows[4]?.inUse, 39 << 20);
  });

  it('never exceeds its limit', () => {
    const rows = follow([
      `gpu ${gib} ${30 << 20}`,
      `take ${20 << 20}`,
      `take ${9 << 20}`,
      `take ${2 << 20}`,
      'give 0',
      'end',
    ]);
    assert.deepEqual(
      rows.slice(1, 4).map(({ answer, taken }) => [answer, taken]),
      [
        [0, 24 << 20],
        [20 << 20, 30 << 20],
        [-1, 30 << 20],
      ],
    );
  });

  it('releases memory that it fails to map', () => {
    const rows = follow([`gpu ${gib}`, 'unreachable 1', 'take 100', 'unreachable 0', 'take 100', 'end']);
    const [failed, taken] = [rows[2], rows[4]] as [AllocatorState, AllocatorState];
    assert.deepEqual([failed.answer, failed.taken, failed.handles, failed.chunks, failed.inUse], [-1, 0, 0, 0, 0]);
    assert.deepEqual([taken.answer, taken.inUse], [0, 512]);
  });

  it('trims only the memory after the last live buffer', () => {
    const takes = [100, 50 << 20, 90 << 20].map((bytes) => `take ${bytes}`);
    const rows = follow([`gpu ${gib}`, ...takes, 'give 1', 'trim', 'give 2', 'trim', 'take 100', 'end']);
    const [first, second, again] = [rows[5], rows[7], rows[8]] as [AllocatorState, AllocatorState, AllocatorState];
    assert.equal(first.taken, rows[3]?.taken);
    assert.equal(second.taken, 8 << 20); // only entire chunks are released
    assert.equal(again.answer, 512);
  });

  it("includes TensorFlow's memory in the current and peak usage", () => {
    const rows = follow([
      `gpu ${gib}`,
      'take 1024',
      'theirs 5000', // the custom allocator holds another 1,024 bytes
      'theirs 1000',
      'take 2048', // TensorFlow holds another 1,000 bytes
      'give 0',
      'clear',
      'theirs 3000',
      'end',
    ]);
    const known = rows.slice(1, -1).map(({ inUse, peak }) => [inUse, peak]);
    assert.deepEqual(known, [
      [1024, 1024],
      [6024, 6024],
      [2024, 6024],
      [4072, 6024],
      [3048, 6024],
      [3048, 3048],
      [5048, 5048],
    ]);
  });

  // Gradients still in flight at the start of the next step fragment the pool, especially VGG-16's large ones.
  for (const [name, batchSize, percent] of [
    ['alexnet', 128, 3],
    ['vgg16', 64, 7],
    ['resnet50', 64, 3],
  ] as const) {
    it(`wastes at most ${percent} % on ${name} and stops calling the driver`, async () => {
      const program = await loadBuiltin(name);
      const request = { program, parameters: parseParameters(program, {}), batchSize, seed: 1, recycling: true };
      const { graph, plan } = await planTraining(request, outputBytes, true);
      const commands = commandsOf(graph, plan.steady.events, 16);
      const rows = follow([`gpu ${141 * gib}`, `take ${plan.baseBytes}`, ...commands.flat(), 'end']);
      const last = rows[rows.length - 2] as AllocatorState;
      assert.ok(last.reserved <= (1 + percent / 100) * last.peak, `${last.reserved} bytes for ${last.peak}`);
      const quiet = rows[rows.length - 2 - (commands.at(-1)?.length ?? 0)] as AllocatorState;
      assert.equal(last.calls, quiet.calls);
    });
  }
});

/** Returns each step's allocate and free commands. Buffer 0 is preallocated. */
function commandsOf(graph: Graph, events: readonly Event[], steps: number): string[][] {
  const live = new RefCounts(graph);
  for (const { value } of [...graph.variables, ...graph.constants]) live.retain(value);
  const numbers = new Map<string, number>();
  let taken = 1;
  const take = (what: string, bytes: number): string => {
    numbers.set(what, taken++);
    return `take ${bytes}`;
  };
  const give = (what: string): string[] => {
    const number = numbers.get(what);
    numbers.delete(what);
    return number === undefined ? [] : [`give ${number}`];
  };
  const bytesOf = (root: ValueId) => graph.values[root]?.bytes ?? 0;
  const ordersFor = (event: Event): string[] => {
    if (event.kind === 'pack') return [take(`bucket ${event.bucket}`, 4 * event.elements)];
    if (event.kind === 'release') return give(`bucket ${event.bucket}`);
    if (event.kind === 'free') {
      // The first step has no previous step's buffers to free.
      const root = live.release(event.value);
      return root === undefined ? [] : give(`value ${root}`);
    }
    return definedBy(graph, event).flatMap((value) => {
      const root = live.retain(value);
      return root === undefined ? [] : [take(`value ${root}`, bytesOf(root))];
    });
  };
  for (const value of carriedBy(graph, events).values) live.retain(value);
  return Array.from({ length: steps }, () => events.flatMap(ordersFor));
}
