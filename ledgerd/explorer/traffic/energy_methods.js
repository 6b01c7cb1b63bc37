// The estimated energy of calls, by the assumptions that they were recorded with.

import { emptyCell } from "../lib/components.js";
import * as f from "../lib/format.js";
import { listing } from "../settlement/parts.js";
import { energy, mass, second } from "./parts.js";

const METHODS = {
  average_kwh_gb: "Average energy per gigabyte",
  power_marginal: "Additional power that a call causes",
  power_attributed: "Share of the network's total power",
  metered: "Metered",
};
const BOUNDARIES = {
  core: "Core",
  core_access: "Core and access",
  core_access_cpe: "Core, access and customer's router",
  mobile: "Mobile",
};
const COLUMNS = [
  ["Network", "long"],
  ["Device"],
  ["Grid"],
  ["Answered calls", "n"],
  ["Own servers", "n"],
  ["Networks and devices", "n"],
  ["Total", "n"],
];

const footprint = (wh, grams) => [energy(wh), second(`${mass(grams)} CO₂e`)];

export const methodTable = (methods) =>
  listing(
    "Energy and CO₂e",
    COLUMNS,
    methods.map((each) => [
      [METHODS[each.method] ?? each.method, second(BOUNDARIES[each.boundary] ?? each.boundary)],
      each.device_class || emptyCell(),
      [each.grid_zone, second(each.intensity_table)],
      f.count(each.answered),
      ...(each.server_wh === null
        ? [emptyCell(), emptyCell()]
        : [
            footprint(each.server_wh, each.server_co2e_g),
            footprint(each.energy_wh - each.server_wh, each.co2e_g - each.server_co2e_g),
          ]),
      footprint(each.energy_wh, each.co2e_g),
    ]),
    "These calls were recorded without energy.",
  );
