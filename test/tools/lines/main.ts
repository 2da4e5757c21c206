/** `npm run lines`: prints the lines of each concern, so that a feature can state its cost. It sets no limit. */
import { execFileSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { linesOfConcerns } from './concerns.ts';

const listed = execFileSync('git', ['ls-files', '-z', '--cached', '--others', '--exclude-standard'], {
  encoding: 'utf8',
  maxBuffer: 2 ** 26,
});
const files = listed.split('\0').filter((file) => existsSync(file));
const linesOf = (file: string) => readFileSync(file, 'utf8').split('\n').length - 1;
for (const [concern, lines] of linesOfConcerns(files, linesOf))
  console.log(`${concern.padEnd(32)}${lines.toLocaleString('en-US').padStart(8)}`);
