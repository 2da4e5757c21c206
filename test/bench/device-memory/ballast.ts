/** A process that holds all of the GPU's memory but the bytes in its argument, until its parent disconnects. */
import { openEngine } from '../../../worker/engine/open.ts';

/** About what XLA and cuDNN take beside the pool when they open the GPU. */
const librariesBytes = 200 * 2 ** 20;

const pool = (await openEngine('xla', { device: 'gpu', precision: 'float32' })).compiler!.pool!;
pool.reserve(pool.freeBytes() - Number(process.argv[2]) - librariesBytes);
process.send!(pool.freeBytes());
process.on('disconnect', () => process.exit());
