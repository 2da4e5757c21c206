/** `hayate native` for images, which have no CLI. */
import { prepareEngine } from './prepare.ts';

const usage = `usage: node worker/engine/install/main.ts cpu | xla | gpu | doctor
  cpu     installs libtensorflow and builds the native engine
  xla     installs XLA's CPU plugin and builds the XLA engine
  gpu     installs XLA's CUDA plugin and the CUDA libraries, and builds the XLA engine
  doctor  reports what is installed and whether a GPU is usable`;

const command = (['cpu', 'xla', 'gpu', 'doctor'] as const).find((name) => name === process.argv[2]);
if (command === undefined) console.error(usage);
process.exitCode = command === undefined ? 2 : await prepareEngine(command, process.env, console.log, console.error);
