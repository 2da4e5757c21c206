import { defineTraining } from 'hayate';
import { loadPlugin } from '../../../worker/install/xla/load.ts';
import small from './small.ts';

/** The small program, whose rank 1 makes the addon read an unmapped address. */
export default defineTraining({
  ...small,
  data(context) {
    if (context.rank === 1) {
      const { addon, file } = loadPlugin('cpu', process.env);
      const client = addon.open(file, 0, false);
      client.readRange(client.view(4096, 'ui8', [256]), 0, new Uint8Array(256));
    }
    return small.data(context);
  },
});
