/** Runs `hayate install` or `hayate doctor` in container images, which do not include the CLI. */
import { prepareEngine } from './prepare.ts';

const usage = `usage: node worker/install/main.ts cpu | gpu | doctor
  cpu     installs XLA's CPU plugin
  gpu     installs XLA's CUDA plugin and the CUDA libraries
  doctor  reports what is installed and whether a GPU is usable`;

const command = (['cpu', 'gpu', 'doctor'] as const).find((name) => name === process.argv[2]);
if (command === undefined) console.error(usage);
process.exitCode = command === undefined ? 2 : await prepareEngine(command, process.env, console.log, console.error);
