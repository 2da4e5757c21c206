/** Runs the emulated job in an isolated network namespace; see network.ts. */

import { buildNetwork, payloadBytesPerSecond } from '../network.ts';
import { startRanks } from '../ranks.ts';
import type { Settings } from './main.ts';
import { measureSteps } from './measure.ts';
import { profiles } from './profiles.ts';

process.once('disconnect', () => process.exit());

const settings = JSON.parse(process.argv[2]!) as Settings;
const { worldSize, channels, megabits } = settings;
const shape = { bitsPerSecond: 1e6 * megabits };
const ranks = await startRanks({
  worldSize,
  channels,
  timeoutMs: 120_000,
  script: new URL('./rank.ts', import.meta.url),
  placements: buildNetwork(worldSize, shape),
});
const layers = profiles[settings.profile]!();
process.send!(await measureSteps(ranks, { ...settings, layers, bytesPerSecond: payloadBytesPerSecond(shape) }));
