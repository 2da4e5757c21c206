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

/** Asserts that a row of README's table has these cells, which are compared without digit separators. */
function assertShows(hayate: string, peer: string): void {
  const cells = `| ${hayate} | ${peer} |`;
  assert.ok(readme.replaceAll(/\*\*|,(?=\d)/g, '').includes(cells), `README has no row with "${cells}"`);
}

// `npm run generate` fills most of these tables from the saved reports.
describe("README's figures are those of the benchmarks", () => {
  it('for LoRA, whose table has the figures of the saved log', () => {
    const ours = rowOf('LoRA', 'Hayate');
    const equal = rowOf('LoRA', '2 micro-batches');
    const peers = tableUnder('LoRA').filter(({ side }) => side === 'peer');
    const fastest = Math.max(...peers.map((row) => Number(row['tokens/s'])));
    assertShows(`${ours['tokens/s']} tokens/s`, `compiled PEFT: ${fastest}`);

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

  it('for experts', () => {
    const ours = rowOf('LoRA with experts', 'Hayate');
    const peer = rowOf('LoRA with experts', 'peer');
    assertShows(`${ours['tokens/s']} tokens/s`, `partly compiled PEFT: ${peer['tokens/s']}`);
  });

  it('for a memory budget', () => {
    const gpt2 = rowOf('Training within a memory budget', 'allocated, MiB');
    const peer = `PyTorch with activation checkpointing: ${gpt2['with activation checkpointing']}`;
    assertShows(`${gpt2['Hayate']} MiB allocated`, peer);
  });

  it('for DDP and FSDP2', () => {
    const gpt2 = rowOf('DDP and FSDP2 on a GPU', 'GPT-2 124M, 4 × 1 ranks');
    assertShows(`${gpt2['Hayate, ms']} ms per step`, `untuned ${gpt2['peer']}: ${gpt2['peer, ms']}`);
    const qwen3 = rowOf('DDP and FSDP2 on a GPU', 'Qwen3-1.7B, 2 × 1 ranks');
    assertShows(`${qwen3['Hayate, ms']} ms per step`, `${qwen3['peer']} wins: ${qwen3['peer, ms']}`);
  });

  it('for scheduled all-reduce', () => {
    const row = rowOf('The order with NCCL', '4 × 1');
    const range = `${row['lowest speedup']} to ${row['highest speedup']} times as fast`;
    assertShows(range, 'Hayate without scheduled all-reduce');
  });
});
