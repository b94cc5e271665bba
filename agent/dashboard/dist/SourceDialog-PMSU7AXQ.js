import{c as o}from"/assets/chunk-RVJD3FLO.js";import"/assets/chunk-BLGBYJLD.js";import"/assets/chunk-734GOBEZ.js";export{o as SourceDialog};
