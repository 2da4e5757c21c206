// Reads one epoch on one rank, without decoding, and prints its cost: read-epoch.ts tar|parquet FOLDER
import { parquetDataset, type TrainingProgram, webDataset } from 'hayate';
import { ProgramData } from '../../../worker/data/program-data.ts';
import { pairSpecs } from '../../../worker/data/testing/shards.ts';

const [format, folder = ''] = process.argv.slice(2);
const map = ({ jpg }: { jpg: Uint8Array }) => ({ x: Float32Array.from(jpg.subarray(0, 2)) });
const data: TrainingProgram['data'] = () => (format === 'tar' ? webDataset : parquetDataset)(folder, { map });
const context = { rank: 0, worldSize: 1, batchSize: 50, seed: 1, startStep: 0, startSample: 0, parameters: {} };
const source = await ProgramData.open({ data } as TrainingProgram, context);
const steps = (source.samples ?? 0) / context.batchSize;
const opened = process.cpuUsage();
let samples = 0;
for await (const batch of source.training(pairSpecs(context.batchSize), { ...context, steps }))
  samples += batch.samples;
const { user, system } = process.cpuUsage(opened);
const peakMiB = Math.round(process.resourceUsage().maxRSS / 1024);
console.log(JSON.stringify({ samples, peakMiB, samplesPerCpuSecond: Math.round((1e6 * samples) / (user + system)) }));
