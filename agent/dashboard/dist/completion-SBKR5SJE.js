import{a as o,b as r}from"/assets/chunk-DEIU5K4L.js";import"/assets/chunk-PLOHJGVZ.js";import"/assets/chunk-FMO3XYYU.js";export{o as SCHEMA,r as suggest};
