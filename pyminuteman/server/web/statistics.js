// What the kernel counts, by VIP. One VIP is several services of the kernel where it has several addresses.

import { hostPort } from "./format.js";
import { Series } from "./sparkline.js";

export const addressOf = (row) => hostPort(row.address, row.port);

// The kernel adds up its counters every two seconds, so a rate needs more time than that.
const SPAN_LEAST_MS = 3000;
const SPAN_MOST_MS = 13000; // a step of the charts, and the longest pause between two requests

const none = () => ({ connections: 0, in_bytes: 0, out_bytes: 0 });
const NAMES = Object.keys(none());

const add = (rates, more) => {
  for (const name of NAMES) rates[name] += more[name];
};

// The rates between the first and the last of some readings. The kernel's own rates are whole numbers, so they serve only until the
// counters can tell, and their 0 means NaN: it may be anything below one half.
function ratesOf(readings) {
  const [first, last] = [readings[0], readings.at(-1)];
  const span = last.moment - first.moment;
  const rates = none();
  for (const name of NAMES) {
    const total = `${name}_total`;
    if (span >= SPAN_LEAST_MS) rates[name] = ((last.row[total] - first.row[total]) * 1000) / span;
    else if (last.row[total] > 0) rates[name] = last.row.rates[name] || NaN;
  }
  return rates;
}

// Turns the counters of successive answers into rates.
export class Meter {
  constructor() {
    this.readings = new Map();
  }

  // VIP -> {rates, backends: address -> {active, rates}}, each the sum of its services.
  byVIP(services, moment) {
    const before = this.readings;
    this.readings = new Map(); // what is not listed any more is forgotten
    const measure = (key, row) => {
      const readings = (before.get(key) ?? [])
        .filter((earlier) => earlier.moment < moment && moment - earlier.moment <= SPAN_MOST_MS)
        .filter((earlier) => NAMES.every((name) => earlier.row[`${name}_total`] <= row[`${name}_total`])); // or it was zeroed
      readings.push({ moment, row });
      this.readings.set(key, readings);
      return ratesOf(readings);
    };
    const found = new Map();
    for (const service of services) {
      const key = service.vip || service.service;
      if (!found.has(key)) found.set(key, { rates: none(), backends: new Map() });
      const { rates, backends } = found.get(key);
      add(rates, measure(service.service, service));
      for (const row of service.backends) {
        const address = addressOf(row);
        if (!backends.has(address)) backends.set(address, { active: 0, rates: none() });
        const sum = backends.get(address);
        sum.active += row.active;
        add(sum.rates, measure(`${service.service} ${address}`, row));
      }
    }
    return found;
  }
}

export const sumOf = (services) => {
  const rates = none();
  for (const service of services.values()) add(rates, service.rates);
  return rates;
};

// The curves of each VIP, and of all together under "".
export class Curves {
  constructor() {
    this.known = new Map([["", this.fresh()]]);
  }

  fresh() {
    return { connections: new Series(), bytes: new Series() };
  }

  of(vip) {
    if (!this.known.has(vip)) this.known.set(vip, this.fresh());
    return this.known.get(vip);
  }

  put(vip, moment, connections, bytes) {
    const curves = this.of(vip);
    curves.connections.put(moment, connections);
    curves.bytes.put(moment, bytes);
  }

  // What /v1/history says.
  begin({ times, vips }) {
    times.forEach((time, at) => {
      const moment = Date.parse(time);
      const there = vips.filter((vip) => vip.exact_connections[at] !== null);
      for (const { vip, exact_connections, bytes } of there) this.put(vip, moment, exact_connections[at], bytes[at]);
      const sum = (name) => there.reduce((all, vip) => all + vip[name][at], 0);
      this.put("", moment, sum("exact_connections"), sum("bytes"));
    });
  }

  // What is now; those of VIPs that have gone are forgotten.
  add(moment, services) {
    for (const key of this.known.keys()) if (key && !services.has(key)) this.known.delete(key);
    const put = (vip, rates) => this.put(vip, moment, rates.connections, rates.in_bytes + rates.out_bytes);
    for (const [key, { rates }] of services) put(key, rates);
    put("", sumOf(services));
  }
}
