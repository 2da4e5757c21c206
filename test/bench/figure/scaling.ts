/**
 * Draws docs/figures/scaling.svg from the predictions of `hayate plan`:
 * `npm exec -- node test/bench/figure/scaling.ts`.
 */
import { execFileSync } from 'node:child_process';
import path from 'node:path';
import type { PlannedSize } from '@hayate/cli/plan/sizes.ts';
import { colors, heading, note, round, text, writeFigure } from './svg.ts';

type World = PlannedSize;

const root = path.resolve(import.meta.dirname, '../../..');
/** AlexNet's measured step on one H200, with 128 images in TF32. See docs/benchmarks.md. */
const stepMs = 3.75;
const gigabitsPerNode = 800;
const maxGpus = 64;
const maxSpeedup = 32;
const plot = { left: 64, right: 610, top: 84, bottom: 364 };

function predictWorlds(): World[] {
  const settings = [
    `training.program={module: ${path.join(root, 'test/bench/programs/alexnet.ts')}}`,
    'training.globalBatchSize=128',
    'workers.replicas=1',
    'memory.sharding=None',
  ];
  const args = [
    ['plan', 'deploy/examples/gpu/resnet50.yaml', ...settings.flatMap((setting) => ['--set', setting])],
    ['--gpu', 'h200', '--step-ms', String(stepMs), '--world-size', '1,2,4,8,16,24,32,48,64', '--gpus-per-node', '8'],
    ['--bandwidth', `${gigabitsPerNode}Gbit/s`, '--latency', '10us', '--scale-batch', '--json'],
  ].flat();
  const output = execFileSync(process.execPath, ['deploy/cli/hayate.js', ...args], { cwd: root, encoding: 'utf8' });
  return (JSON.parse(output) as { worlds: World[] }).worlds;
}

const x = (gpus: number) => round(plot.left + ((plot.right - plot.left) * gpus) / maxGpus);
const y = (speedup: number) => round(plot.bottom - ((plot.bottom - plot.top) * speedup) / maxSpeedup);

function axes(): string[] {
  return [
    ...[0, 8, 16, 24, 32].flatMap((speedup) => [
      `<path d="M${plot.left} ${y(speedup)}H${plot.right}" stroke="${colors.rule}"/>`,
      note(plot.left - 8, y(speedup) + 4, `${speedup}×`, 'text-anchor="end"'),
    ]),
    ...[1, 8, 16, 32, 48, 64].map((gpus) => note(x(gpus), plot.bottom + 20, String(gpus), 'text-anchor="middle"')),
    note((plot.left + plot.right) / 2, plot.bottom + 40, 'GPUs', 'text-anchor="middle"'),
  ];
}

function curve(worlds: readonly World[], name: string, color: string, secondsOf: (world: World) => number): string[] {
  const speedupOf = (world: World) => (world.worldSize * stepMs) / (1000 * secondsOf(world));
  const points = worlds.map((world) => ({ x: x(world.worldSize), y: y(speedupOf(world)) }));
  const label = `${speedupOf(worlds.at(-1)!).toFixed(0)}× ${name}`;
  return [
    `<polyline points="${points.map((point) => `${point.x},${point.y}`).join(' ')}" fill="none" stroke="${color}" stroke-width="2"/>`,
    ...points.map((point) => `<circle cx="${point.x}" cy="${point.y}" r="3" fill="${color}"/>`),
    text(plot.right + 12, points.at(-1)!.y + 5, label, `fill="${color}" font-weight="700"`),
  ];
}

const worlds = predictWorlds();
writeFigure('scaling', 420, [
  ...heading(
    32,
    'Predicted speedup of AlexNet over one H200',
    `128 images per GPU, and eight GPUs per node. A node has ${gigabitsPerNode} Gbit/s, as with eight links of EDR InfiniBand`,
  ),
  ...axes(),
  ...curve(worlds, 'without overlap', colors.quiet, (world) => world.withoutOverlapSeconds),
  ...curve(worlds, 'in FIFO order', colors.backward, (world) => world.fifoSeconds!),
  ...curve(worlds, 'scheduled all-reduce', colors.firstLayers, (world) => world.computeSeconds + world.exposedSeconds),
]);
