import assert from 'node:assert/strict';
import { credentials } from '../../../test/security/credentials.ts';
import { canBlock } from './blocking-socket.ts';
import { chooseTransport } from './choose.ts';

describe('chooseTransport on macOS', () => {
  const onMacOs = () => canBlock('darwin');

  it('defaults to gRPC', async () => {
    const { name, connector } = await chooseTransport('Auto', credentials, onMacOs);
    connector.close();
    assert.equal(name, 'gRPC');
  });

  it('rejects TCP and names the setting', async () => {
    await assert.rejects(chooseTransport('TCP', credentials, onMacOs), /set communication\.transport to Auto/);
  });
});
