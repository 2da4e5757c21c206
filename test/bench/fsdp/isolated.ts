/** Runs in namespaces of its own; see ../network.ts. */
import { buildNetwork } from '../network.ts';
import { measure, type Settings } from './measure.ts';

process.once('disconnect', () => process.exit());

const given = JSON.parse(process.argv[2]!) as { settings: Settings; nodes: number; bitsPerSecond: number };
process.send!(await measure(given.settings, buildNetwork(given.nodes, given)));
