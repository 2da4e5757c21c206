/** Plots the latest recorded step of a run: `node docs/figures/step.ts RUN > docs/figures/step.svg`. */
import { defaultStorage } from '@hayate/worker/io/storage/open-storage.ts';
import { findCheckpoints } from '@hayate/cli/export/find.ts';
import { readModel } from '@hayate/worker/models/files/read-model.ts';
import { stepFigure } from '@hayate/worker/models/export/page/step-figure.ts';

const [checkpoint] = await findCheckpoints(process.argv[2] ?? '.hayate', undefined);
if (checkpoint === undefined) throw new Error('no checkpoint found');
const { model } = await readModel(checkpoint.files[0]!, defaultStorage);
const timeline = model.history?.timeline;
const step = timeline?.steps.at(-1);
if (timeline === undefined || step === undefined) throw new Error(`${checkpoint.files[0]} has no recorded step`);
process.stdout.write(`${withFixedColors(stepFigure(timeline, step))}\n`);

/** Replaces the CSS variables with their light colors on a white background, since librsvg has no variables. */
function withFixedColors(svg: string): string {
  const light = svg.replace(/^@media.*\n/m, '');
  const colors = new Map(Array.from(light.matchAll(/(--\w+):(#\w+);/g), ([, name, color]) => [name, color]));
  return light
    .replace(/--\w+:#\w+;/g, '')
    .replace(/var\((--\w+)\)/g, (_, name: string) => colors.get(name)!)
    .replace('</style>', '</style><rect width="100%" height="100%" fill="#fff"/>');
}
