import{a as o,b as r}from"/assets/chunk-JAFTKLAN.js";import"/assets/chunk-PLOHJGVZ.js";import"/assets/chunk-NT6NULHV.js";export{o as SCHEMA,r as suggest};
