/**
 * Records the runs of README's figure in recording.json: `npm exec -- node test/bench/figure/record.ts`. It needs what
 * `npm run bench -- step` needs, and idle cores. draw.ts then draws the figure.
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { buildTraining } from '../../../worker/compile/build.ts';
import { openEngine } from '../../../worker/engine/open.ts';
import { memoryProfile } from '../../../worker/memory/profile.ts';
import { modelNamed, trainingOf } from '../models.ts';
import { runIsolated } from '../network.ts';
import type { StepTimeline } from '../rank-messages.ts';
import { parse } from '../step/main.ts';
import type { MeasuredSteps } from '../step/measure.ts';
import { trainSingleRank } from '../train/single-rank.ts';

export interface Recording {
  /** AlexNet on four ranks, whose all-reduce would take twice as long as their computation. */
  timelines: Record<'ddp' | 'scheduled', StepTimeline>;
  /** The live bytes during one step of ResNet-50. The first `forward` points belong to the forward pass. */
  memory: Record<'withoutRecycling' | 'withRecycling', { bytes: number[]; forward: number }>;
}

async function recordTimelines(): Promise<Recording['timelines']> {
  const settings = parse('--profile alexnet --ratio 2 --scale 0.0625 --steps 8 --policy ddp,scheduled'.split(' '));
  const { results } = await runIsolated<MeasuredSteps>(new URL('../step/isolated.ts', import.meta.url), settings);
  return { ddp: results[0]!.lastStep, scheduled: results[1]!.lastStep };
}

/** The plan is the recording, because the run checks after every event that the engine holds the planned bytes. */
async function recordMemory(recycling: boolean) {
  const options = await trainingOf(modelNamed('resnet50'), { batch: '8' });
  const training = await buildTraining({ ...options, recycling, engine: await openEngine('wasm') });
  const { exact } = await trainSingleRank(training, 1, 1);
  assert.ok(exact, "the engine's live bytes differ from the plan");
  const { bytes, forward } = memoryProfile(training.plan, training.graph);
  return { bytes, forward };
}

const recording: Recording = {
  timelines: await recordTimelines(),
  memory: { withoutRecycling: await recordMemory(false), withRecycling: await recordMemory(true) },
};
const rounded = (_: string, value: unknown) => (typeof value === 'number' ? Number(value.toFixed(1)) : value);
writeFileSync(new URL('./recording.json', import.meta.url), `${JSON.stringify(recording, rounded)}\n`);
