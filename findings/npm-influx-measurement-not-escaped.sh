#!/usr/bin/env bash
# influx 5.12.0 (npm): writePoints escapes tags and field names, but not the measurement. A name with a space gives an
# invalid line, and the name "air,floor=2" gives a valid line for the measurement "air" with another tag.
# @influxdata/influxdb-client escapes both. Workaround: pass the name through escape.measurement.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
cd "$work_dir"
npm install --silent --no-audit --no-fund influx@5.12.0 @influxdata/influxdb-client@1.35.0
cat > write.cjs <<'END'
const { createServer } = require('node:http');
const { text } = require('node:stream/consumers');
const { Point } = require('@influxdata/influxdb-client');
const { InfluxDB } = require('influx');

const server = createServer(async (request, response) => {
  process.stdout.write(`influx: ${await text(request)}; `);
  response.writeHead(204).end();
});
server.listen(0, '127.0.0.1', async () => {
  const client = new InfluxDB({ host: '127.0.0.1', port: server.address().port, database: 'sensors' });
  await client.writePoints([{ measurement: 'room air', tags: { site: 'a b' }, fields: { pm25: 7 } }]);
  console.log(`influxdb-client: ${new Point('room air').tag('site', 'a b').floatField('pm25', 7).timestamp('').toLineProtocol()}`);
  process.exit();
});
END
actual=$(node write.cjs)
recorded='influx: room air,site=a\ b pm25=7; influxdb-client: room\ air,site=a\ b pm25=7'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
