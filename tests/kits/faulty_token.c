/* A PKCS #11 module that forwards to SoftHSM2, and adds the faults that files in $FAULTY_TOKEN ask for.
 *
 *   broken            signatures fail with CKR_DEVICE_ERROR
 *   hold-CALL         CALL waits for as long as the file exists, but at most 20 s
 *
 * The calls "finalize", "login" and "sign" each append a line with their name to the file "calls" when they begin.
 */
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

typedef unsigned long word;
typedef word (*function)(word, word, word, word, word);
enum { FINALIZE = 1, LOGIN = 18, SIGN_INIT = 42, SIGN = 43, FUNCTIONS = 68, DEVICE_ERROR = 0x30 };
static struct { word version; function at[FUNCTIONS]; } ours, *softhsm;

static int has_file(const char *prefix, const char *name) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%s%s", getenv("FAULTY_TOKEN"), prefix, name);
    return access(path, F_OK) == 0;
}

static void begin(const char *call) {
    char path[4096];
    snprintf(path, sizeof path, "%s/calls", getenv("FAULTY_TOKEN"));
    FILE *calls = fopen(path, "a");
    if (calls) {
        fprintf(calls, "%s\n", call);
        fclose(calls);
    }
    for (int turn = 0; turn < 4000 && has_file("hold-", call); turn++) usleep(5000);
}

#define WATCHED(name, place) \
    static word name(word a, word b, word c, word d, word e) { begin(#name); return softhsm->at[place](a, b, c, d, e); }
WATCHED(finalize, FINALIZE)
WATCHED(login, LOGIN)
WATCHED(sign, SIGN)

static word sign_init(word a, word b, word c, word d, word e) {
    return has_file("", "broken") ? DEVICE_ERROR : softhsm->at[SIGN_INIT](a, b, c, d, e);
}

word C_GetFunctionList(void **list) {
    word (*get_list)(void *) = dlsym(dlopen(SOFTHSM, RTLD_NOW), "C_GetFunctionList");
    get_list(&softhsm);
    ours = *softhsm;
    ours.at[FINALIZE] = finalize;
    ours.at[LOGIN] = login;
    ours.at[SIGN_INIT] = sign_init;
    ours.at[SIGN] = sign;
    *list = &ours;
    return 0;
}
