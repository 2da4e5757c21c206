import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import path from 'node:path';

const read = (file: string) => readFileSync(path.resolve(import.meta.dirname, '../..', file), 'utf8');
const benchmarks = read('docs/benchmarks.md');
const readme = read('README.md').replaceAll(/\s+/g, ' ');

/** The rows of the benchmarks' table under a heading, by column title, without bold marks and digit separators. */
function tableUnder(heading: string): Record<string, string>[] {
  const section = benchmarks.split(/^#+ /m).find((text) => text.startsWith(`${heading}\n`));
  assert.ok(section, `the benchmarks have no section "${heading}"`);
  const cellsOf = (line: string) => line.split('|').map((cell) => cell.replaceAll(/\*\*|,(?=\d)/g, '').trim());
  const lines = section.split('\n').filter((line) => line.startsWith('|'));
  const [titles = [], , ...rows] = lines.map(cellsOf);
  return rows.map((row) => Object.fromEntries(titles.map((title, at) => [title, row[at]!])));
}

/** The first row that has this cell. */
function rowOf(heading: string, cell: string): Record<string, string> {
  const row = tableUnder(heading).find((each) => Object.values(each).includes(cell));
  assert.ok(row, `the table under "${heading}" has no cell "${cell}"`);
  return row;
}

const assertSays = (claim: string) => assert.ok(readme.includes(claim), `README does not say "${claim}"`);
const percent = (fraction: number) => Math.round(100 * fraction);

// `npm run generate` fills most of these tables from the saved reports.
describe("README's figures are those of the benchmarks", () => {
  it('for LoRA, whose table has the figures of the saved log', () => {
    const ours = rowOf('LoRA', 'Hayate');
    const equal = rowOf('LoRA', '2 micro-batches');
    const peers = tableUnder('LoRA').filter(({ side }) => side === 'peer');
    const fastest = Math.max(...peers.map((row) => Number(row['tokens/s'])));
    assertSays(`${(Number(ours['tokens/s']) / fastest).toFixed(2)} times as fast as PEFT's fastest run`);
    assertSays(`allocates ${ours['allocated, GiB']} GiB and PEFT ${equal['allocated, GiB']}`);
    assertSays(`reserves ${ours['reserved, GiB']} GiB and PEFT ${equal['reserved, GiB']}`);

    const log = read('test/gpu/results/fine-tuning-memory.txt');
    const [, ...peerGiB] = /^llama-8b-lora 2: .* (\S+) GiB, (\S+) reserved/m.exec(log)!;
    assert.deepEqual([equal['allocated, GiB'], equal['reserved, GiB']], peerGiB);
    const [, stepMs, ...ourMiB] =
      /--memory-budget 45560Mi.*?(\S+) ms per step.*?(\S+) MiB by the allocator \((\S+) MiB reserved/s.exec(log)!;
    const ourGiB = ourMiB.map((mib) => (Number(mib) / 1024).toFixed(1));
    assert.deepEqual([ours['allocated, GiB'], ours['reserved, GiB']], ourGiB);
    const tokensPerStep = 8179;
    assert.equal(Number(ours['tokens/s']), Math.round((1000 * tokensPerStep) / Number(stepMs)));
  });

  it('for FP8', () => {
    const stepsMs = tableUnder('LoRA in FP8').map((row) => Number(row['step, ms']));
    const speedup = Math.min(...stepsMs.slice(0, -1)) / stepsMs.at(-1)!;
    assertSays(`Hayate is ${speedup.toFixed(2)} times as fast as PEFT in bfloat16`);
  });

  it('for a memory budget', () => {
    const rows = tableUnder('Training within a memory budget');
    const [allocated, reserved, step] = [rows.slice(0, 3), rows.slice(3, 6), rows.slice(6)];
    const shares = allocated.map(({ ratio }) => percent(Number(ratio)));
    assertSays(`allocate ${Math.min(...shares)} to ${Math.max(...shares)} % of the memory`);
    assertSays(`up to ${Math.max(...step.map(({ ratio }) => percent(Number(ratio) - 1)))} % longer`);

    const isLoss = (row: Record<string, string>) =>
      Number(row['with activation checkpointing']) < Number(row['Hayate']);
    const count = (some: typeof rows) => ['none', 'one', 'two', 'all three'][some.filter(isLoss).length];
    assertSays(`reserves less on ${count(reserved)}, and allocates less on ${count(allocated)}`);
  });

  it('for DDP, FSDP2 and PowerSGD', () => {
    const gpt2 = rowOf('DDP and FSDP2 on a GPU', 'GPT-2 124M, 4 × 1 ranks');
    assertSays(`GPT-2 takes ${gpt2['Hayate, ms']} ms per step against ${gpt2['peer, ms']} in untuned ${gpt2['peer']}`);
    const qwen3 = rowOf('DDP and FSDP2 on a GPU', 'Qwen3-1.7B, 2 × 1 ranks');
    assertSays(`Qwen3-1.7B takes ${qwen3['Hayate, ms']} ms against ${qwen3['peer, ms']} in ${qwen3['peer']}`);
    const sharded = rowOf('Full sharding on a GPU', 'ratio');
    assertSays(`${percent(Number(sharded['peak per rank']) - 1)} % more memory than in FSDP2`);
    const lossy = rowOf('Speed with `Int4` on a GPU', 'PowerSGD');
    assertSays(`${lossy['Hayate with `Int4`, ms']} ms per step against PowerSGD's ${lossy['peer, ms']}`);
  });

  it('for scheduled all-reduce', () => {
    const rows = tableUnder('The order with NCCL');
    const speedups = rows.flatMap((row) => [row['lowest speedup'], row['highest speedup']]).map(Number);
    assertSays(`speedups of ${Math.min(...speedups).toFixed(2)} to ${Math.max(...speedups).toFixed(2)}`);
  });

  it('for CPUs', () => {
    const { ratio } = rowOf('Speed on CPUs', "README's whole chat job, first run");
    assertSays(`${Number(ratio).toFixed(1)} times the CPU time`);
    const losses = tableUnder('DDP on CPUs').filter((row) => Number(row['ratio']) > 1);
    assertSays(`faster on ${['none', 'one', 'two', 'three'][losses.length]} of three tiny models`);
  });
});
