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
 * The state after a command. `calls` counts calls of the driver, `handles` and `chunks` what it has given and not got back. The other fields are
 * bytes.
 */
interface After {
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
/** Releases one of the buffers that exist. */
interface Give {
  give: number;
}

describe('memory of our own on a GPU @native', () => {
  let program: Program;

  before(async function () {
    this.timeout(120_000);
    const own = ['gpu/memory/memory', 'gpu/memory/range', 'gpu/memory/best_fit', 'gpu/cuda_driver'];
    const checks = ['-fsanitize=undefined', '-fno-sanitize-recover=undefined', '-D_GLIBCXX_ASSERTIONS'];
    program = await compileProgram('gpu-memory', own, ['-Wall', ...checks]);
  });
  after(async () => program?.remove());

  const follow = (orders: readonly string[]): After[] => {
    const input = `${orders.join('\n')}\n`;
    const options = { input, encoding: 'utf8', maxBuffer: 1 << 26 } as const;
    const { status, stdout, stderr } = spawnSync(program.file, options);
    assert.equal(status, 0, stderr);
    const rows = stdout.trimEnd().split('\n');
    assert.equal(rows.length, orders.length);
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

  /** Commands for the program, with the numbers of the buffers. */
  const withNumbers = (orders: readonly (Take | Give)[]): string[] => {
    const alive: number[] = [];
    let taken = 0;
    const lines = orders.flatMap((order) => {
      if ('take' in order) {
        alive.push(taken++);
        return [`take ${order.take}`];
      }
      return alive.length === 0 ? [] : [`give ${alive.splice(order.give % alive.length, 1)[0]}`];
    });
    return [...lines, ...alive.map((number) => `give ${number}`)];
  };

  it('gives each buffer memory of its own, which the driver has given and gets back', () => {
    fc.assert(
      fc.property(someOrders, (orders) => {
        const lines = withNumbers(orders);
        const rows = follow([`gpu ${141 * gib}`, ...lines, 'trim', 'end']).slice(1);
        const buffers: { start: number; bytes: number }[] = [];
        const alive = new Set<{ start: number; bytes: number }>();
        lines.forEach((line, at) => {
          const { answer, taken, usable, reserved, handles, inUse } = rows[at] as After;
          const [what, number] = line.split(' ') as [string, string];
          if (what === 'take') {
            const made = { start: answer, bytes: Number(number) };
            assert.equal(made.start % 512, 0);
            for (const { start, bytes } of alive) {
              assert.ok(start + bytes <= made.start || made.start + made.bytes <= start, `${line} is not alone`);
            }
            assert.ok(made.start + made.bytes <= usable);
            buffers.push(made);
            alive.add(made);
          } else alive.delete(buffers[Number(number)] as never);
          assert.equal(
            inUse,
            [...alive].reduce((sum, { bytes }) => sum + rounded(bytes), 0),
          );
          assert.deepEqual([usable, reserved, handles], [taken, taken, 0]);
        });
        const [trimmed, ended] = rows.slice(-2) as [After, After];
        assert.deepEqual([trimmed.taken, trimmed.chunks, trimmed.inUse], [0, 0, 0]);
        assert.deepEqual([ended.answer, ended.addresses], [1, 0]);
      }),
      { numRuns: 60 },
    );
  });

  it('says that there is no more, and goes on with what there is', () => {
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
    // The last chunk is smaller than 8 MiB, which would not have fitted.
    assert.equal(rows[3]?.taken, 100 << 20);
    assert.equal(rows[4]?.inUse, 39 << 20);
  });

  it('never takes more than it may', () => {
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

  it('keeps nothing that it could not make usable', () => {
    const rows = follow([`gpu ${gib}`, 'unreachable 1', 'take 100', 'unreachable 0', 'take 100', 'end']);
    const [refused, taken] = [rows[2], rows[4]] as [After, After];
    assert.deepEqual([refused.answer, refused.taken, refused.handles, refused.chunks, refused.inUse], [-1, 0, 0, 0, 0]);
    assert.deepEqual([taken.answer, taken.inUse], [0, 512]);
  });

  it('gives back what lies behind all buffers, and only that', () => {
    const takes = [100, 50 << 20, 90 << 20].map((bytes) => `take ${bytes}`);
    const rows = follow([`gpu ${gib}`, ...takes, 'give 1', 'trim', 'give 2', 'trim', 'take 100', 'end']);
    const [first, second, again] = [rows[5], rows[7], rows[8]] as [After, After, After];
    assert.equal(first.taken, rows[3]?.taken);
    assert.equal(second.taken, 8 << 20); // chunks are released as a whole
    assert.equal(again.answer, 512);
  });

  it("counts TensorFlow's own memory beside it, and both at their highest together", () => {
    const rows = follow([
      `gpu ${gib}`,
      'take 1024',
      'theirs 5000', // beside 1,024
      'theirs 1000',
      'take 2048', // beside 1,000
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

  // Gradients that are still being summed when the next step begins lie between its buffers. The large ones of VGG-16 leave gaps.
  for (const [name, batchSize, percent] of [
    ['alexnet', 128, 3],
    ['vgg16', 64, 7],
    ['resnet50', 64, 3],
  ] as const) {
    it(`reaches ${percent} % farther at most than what steps of ${name} hold, and then asks for nothing`, async () => {
      const program = await loadBuiltin(name);
      const request = { program, parameters: parseParameters(program, {}), batchSize, seed: 1, recycling: true };
      const { graph, plan } = await planTraining(request, outputBytes, true);
      const orders = ordersOf(graph, plan.steady.events, 16);
      const rows = follow([`gpu ${141 * gib}`, `take ${plan.baseBytes}`, ...orders.flat(), 'end']);
      const last = rows[rows.length - 2] as After;
      assert.ok(last.reserved <= (1 + percent / 100) * last.peak, `${last.reserved} bytes for ${last.peak}`);
      const quiet = rows[rows.length - 2 - (orders.at(-1)?.length ?? 0)] as After;
      assert.equal(last.calls, quiet.calls);
    });
  }
});

/** The buffers that several steps allocate and release, a list for each step. Buffer 0 exists already. */
function ordersOf(graph: Graph, events: readonly Event[], steps: number): string[][] {
  const alive = new RefCounts(graph);
  for (const { value } of [...graph.variables, ...graph.constants]) alive.retain(value);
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
      // The first step would release buffers of a step before it.
      const root = alive.release(event.value);
      return root === undefined ? [] : give(`value ${root}`);
    }
    return definedBy(graph, event).flatMap((value) => {
      const root = alive.retain(value);
      return root === undefined ? [] : [take(`value ${root}`, bytesOf(root))];
    });
  };
  for (const value of carriedBy(graph, events).values) alive.retain(value);
  return Array.from({ length: steps }, () => events.flatMap(ordersFor));
}
