// Reads the address of a softphone as people type it. It accepts only what the carriers' proxies will call: see
// route[USER_ADDRESS] in docs/kamailio/phone.cfg. They send other calls to their default route.

const EXAMPLE = "e.g. sip:anna@192.0.2.7";
const ADDRESS = /^(?:sip:)?(?<user>[^@:]+)@(?<host>[a-z\d.-]+|\[[\da-f:.]+\])(?::(?<port>\d{1,5}))?(?<rest>;.*)?$/i;
const PORT_MAX = 65_535;
const LENGTH_MAX = 200;

/** @param {string} user @param {string} number */
function checkUser(user, number) {
  if (user === number || /^[a-z][\w.-]*$/i.test(user)) return;
  if (/^[+\d]/.test(user)) {
    throw new Error(
      `Carriers do not call “${user}”, because it could be another customer's number. ` +
        `Give your softphone a user name that starts with a letter, or use ${number}.`,
    );
  }
  throw new Error("The name before @ must start with a letter, and contain only A to Z, digits, dots, _ and -.");
}

/**
 * Return the address to register. Throws Error with the reason why calls would not reach it.
 * @param {string} text
 * @param {string} number the user's, as +442071838750
 * @param {string} proxy host and port of the carrier's proxy for browsers; "" if it has none
 */
export function readSoftphoneAddress(text, number, proxy) {
  const typed = text
    .replace(/\p{Cf}/gu, "")
    .trim()
    .replace(/^<(.*)>$/, "$1");
  if (/^sips:|;transport=tls/i.test(typed)) throw new Error("Carriers call softphones over UDP or TCP, not TLS.");
  const { user, host, port, rest = "" } = ADDRESS.exec(typed)?.groups ?? {};
  const isValid = user && (!port || (Number(port) > 0 && Number(port) <= PORT_MAX));
  if (!isValid) throw new Error(`Enter your softphone's SIP address as name@host, ${EXAMPLE}.`);
  checkUser(user, number);
  if (!/^(;transport=(udp|tcp))?$/i.test(rest)) {
    throw new Error(`Remove “${rest}” from the address. Only ;transport=udp or ;transport=tcp can follow the host.`);
  }
  if (host.toLowerCase() === proxy.replace(/:\d+$/, "").toLowerCase()) {
    throw new Error(`${host} is your carrier's proxy. Enter the address at which your softphone itself listens.`);
  }
  // A number without a transport stands for a browser, which is called over TCP.
  const transport = rest.toLowerCase() || (user === number ? ";transport=udp" : "");
  const address = `sip:${user}@${host}${port ? `:${port}` : ""}${transport}`;
  if (address.length > LENGTH_MAX) throw new Error(`A SIP address can have at most ${LENGTH_MAX} characters.`);
  return address;
}
