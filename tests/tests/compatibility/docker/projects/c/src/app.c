#include <jansson.h>

int main(void) {
    return json_dumpf(json_pack("{ssss}", "works", "c", "version", VERSION), stdout, 0);
}
